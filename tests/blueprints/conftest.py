"""Fixtures that run the application in process on SQLite.

Database differences are tested in tests/restante and test_api_flow.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from sqlalchemy import Engine

from tests.blueprints.support.callbacks import FakeReceiver, call_out_to
from tests.support.databases.per_worker import empty_tables
from tests.support.databases.statements import collect_statements
from tests.support.world import Caller, World, open_world, verbs


@pytest.fixture
def settings() -> dict[str, object]:
    """Return setting overrides. Test modules override this fixture."""
    return {}


@pytest.fixture
def world(
    request: pytest.FixtureRequest,
    tables_on: Callable[[str], tuple[str, Engine]],
    settings: dict[str, object],
) -> Iterator[World]:
    """Return the application on SQLite, or on each database if the test uses `database`."""
    if "database" in request.fixturenames:
        url = request.getfixturevalue("database").url
    else:
        url, engine = tables_on("sqlite")
        empty_tables(engine)
    with open_world(url, settings) as opened:
        yield opened


@pytest.fixture
def alice(world: World) -> Caller:
    """An agent of acme with every verb in main."""
    return world.agent("acme", "alice", verbs("main"))


@pytest.fixture
def bob(world: World) -> Caller:
    """A second agent with the same scopes as alice."""
    return world.agent("acme", "bob", verbs("main"))


@pytest.fixture
def ci(world: World) -> Caller:
    """A service of acme that publishes everywhere."""
    return world.service("acme", "ci", ["tenant:events:publish"])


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
