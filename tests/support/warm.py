"""Share compiled routes, templates and statements between test applications.

Compiling them and loading the system's certificates takes most of an application's startup time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import is_dataclass
from functools import cache
from types import MethodType
from typing import Any

import pytest
from flask import Flask
from jinja2 import Undefined
from jinja2.bccache import Bucket, BytecodeCache
from jinja2.utils import missing
from sqlalchemy import Engine, engine_from_config, event
from werkzeug.routing.rules import Rule

from restante.egress.connection import create_tls_context
from restante.storage.engine import configure_engine
from tests.support.databases import do_not_flush


class _StrictAttributes(Undefined):
    """Fail a template that reads a missing attribute of a dataclass, instead of rendering nothing."""

    def __init__(
        self, *args: Any, obj: Any = missing, name: str | None = None, **kwargs: Any
    ) -> None:
        assert not is_dataclass(obj), (
            f"A template reads {type(obj).__name__}.{name}, which is missing."
        )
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
    patch.setattr(Rule, "compile", _compiled_once(Rule.compile))
    patch.setattr("restante_server.extensions.db._make_engine", _shared_engine)
    patch.setattr("restante_server.extensions.configure_engine", cache(_configure_unflushed))
    patch.setattr("restante_server.extensions.create_tls_context", cache(create_tls_context))


_engines: dict[tuple[object, object], Engine] = {}


def _shared_engine(bind_key: str | None, options: dict[str, Any], app: Flask) -> Engine:
    """Return one engine per database and pool size, so that its compiled statements are reused."""
    key = (options["url"], options.get("pool_size"))
    if key not in _engines:
        _engines[key] = engine_from_config(options, prefix="")
    return _engines[key]


def _configure_unflushed(engine: Engine, url: str) -> Engine:
    configure_engine(engine, url)
    if engine.dialect.name == "sqlite":
        event.listen(engine, "connect", do_not_flush)
    return engine


def _compiled_once(compiles: Callable[[Rule], None]) -> Callable[[Rule], None]:
    """Cache compiled routes by rule. Every application has the same converters."""
    kept: dict[Any, dict[str, Any]] = {}

    def compiled(rule: Rule) -> None:
        key = (rule.rule, rule.subdomain, rule.host, rule.merge_slashes, str(rule.defaults))
        if key not in kept:
            compiles(rule)
            kept[key] = {name: getattr(rule, name) for name in _COMPILED}
            return
        for name, made in kept[key].items():
            # its builders are methods of the rule
            bound = made.__func__.__get__(rule) if isinstance(made, MethodType) else made
            setattr(rule, name, bound)

    return compiled


_COMPILED = ("_parts", "_trace", "_converters", "arguments", "_build", "_build_unknown")
