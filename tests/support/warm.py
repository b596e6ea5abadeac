"""Share compiled routes, templates and statements between test applications.

Compiling them and loading the system's certificates takes most of an application's startup time.
"""

from __future__ import annotations

from dataclasses import is_dataclass
from functools import cache
from typing import Any

import pytest
from flask import Flask
from flask.blueprints import BlueprintSetupState
from jinja2 import Undefined
from jinja2.bccache import Bucket, BytecodeCache
from jinja2.utils import missing
from sqlalchemy import Engine, engine_from_config
from werkzeug.routing.rules import Rule

from app import create_app
from restante.egress.connection import create_tls_context
from restante.models import Model
from restante.storage.engine import configure_engine
from restante_server.config import Settings
from tests.support.databases.per_worker import tune_engine


class _StrictAttributes(Undefined):
    """Fail a template that reads a missing attribute of a model or a dataclass."""

    def __init__(
        self, *args: Any, obj: Any = missing, name: str | None = None, **kwargs: Any
    ) -> None:
        is_strict = is_dataclass(obj) or isinstance(obj, Model)
        assert not is_strict, f"A template reads {type(obj).__name__}.{name}, which is missing."
        super().__init__(*args, obj=obj, name=name, **kwargs)  # type: ignore[misc]  # `args` is at most the hint


class _Templates(BytecodeCache):
    """A cache of compiled templates, keyed by their source."""

    def __init__(self) -> None:
        self._kept: dict[tuple[str, str], Any] = {}

    def load_bytecode(self, bucket: Bucket) -> None:
        bucket.code = self._kept.get((bucket.key, bucket.checksum))

    def dump_bytecode(self, bucket: Bucket) -> None:
        self._kept[bucket.key, bucket.checksum] = bucket.code


def share_what_is_compiled() -> None:
    """Enable the shared caches for all applications created from now on."""
    patch = pytest.MonkeyPatch()
    patch.setattr(
        Flask,
        "jinja_options",
        {**Flask.jinja_options, "bytecode_cache": _Templates(), "undefined": _StrictAttributes},
    )
    patch.setattr("restante_server.extensions.db._make_engine", _shared_engine)
    patch.setattr("restante_server.extensions.configure_engine", cache(_configure_and_tune))
    patch.setattr("restante_server.extensions.create_tls_context", cache(create_tls_context))


_engines: dict[tuple[object, object], Engine] = {}


def _shared_engine(bind_key: str | None, options: dict[str, Any], app: Flask) -> Engine:
    """Return one engine per database and pool size, so that its compiled statements are reused."""
    key = (options["url"], options.get("pool_size"))
    if key not in _engines:
        _engines[key] = engine_from_config(options, prefix="")
    return _engines[key]


def _configure_and_tune(engine: Engine, url: str) -> Engine:
    configure_engine(engine, url)
    tune_engine(engine)
    return engine


_first_app: Flask | None = None


def create_app_with_shared_routes(settings: Settings) -> Flask:
    """Create an application that has its own state, but the URL map of the first application.

    No route depends on a setting. A test that adds a route must call `create_app` instead.
    """
    global _first_app  # noqa: PLW0603 - a cache for the whole process
    if _first_app is None:
        _first_app = create_app(settings)
        pytest.MonkeyPatch().setattr(_first_app.url_map, "add", _refuse_route)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BlueprintSetupState, "add_url_rule", lambda *_args, **_options: None)
        app = create_app(settings)
    app.url_map = _first_app.url_map
    app.view_functions.update(_first_app.view_functions)
    return app


def _refuse_route(rule: Rule) -> None:
    raise AssertionError(f"{rule} would be added to every test's application. Use create_app.")
