"""Fixtures for the tests of endpoints and pages."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from flask import Flask

from app import create_app
from restante_server.config import Settings
from tests.blueprints.console.support.callbacks import CallbackSetup, make_callback_setup
from tests.blueprints.support.callbacks import FakeReceiver, call_out_to
from tests.support.databases.statements import collect_statements
from tests.support.serving import SECRET_KEY
from tests.support.world import Caller, World, verbs


@pytest.fixture
def record_statements(world: World) -> Callable[[], Any]:
    """Return a context manager that collects the SQL statements run inside it."""
    return lambda: collect_statements(world.state.database.engine)


@pytest.fixture
def fake_receiver(world: World) -> FakeReceiver:
    """Route outgoing requests to a fake receiver that knows the webhook secret."""
    return call_out_to(world)


@pytest.fixture
def callback_agent(world: World) -> Caller:
    """An agent that may register callbacks in main."""
    return world.agent("acme", "hooked", verbs("main", "read", "claim", "callback"))


@pytest.fixture
def webhook(world: World) -> CallbackSetup:
    """An agent that may register callbacks, and an admin who reviews them."""
    return make_callback_setup(world)


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Flask:
    """An application without tables, for tests that only need its routes."""
    folder = tmp_path_factory.mktemp("app")
    return create_app(Settings(database_url=f"sqlite:///{folder}/none.db", secret_key=SECRET_KEY))
