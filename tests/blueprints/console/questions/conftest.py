"""An inbox that one member answers, on every selected database."""

from __future__ import annotations

import pytest

from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.support.administration import change
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.support.databases.per_worker import TestDatabase
from tests.support.world import Caller, World, verbs


@pytest.fixture
def world_database_url(database: TestDatabase) -> str:
    return database.url


@pytest.fixture
def admin(world: World) -> Caller:
    return world.service("acme", "admin", ALL_TENANT)


@pytest.fixture
def person(world: World) -> Browser:
    """The browser of ops@example.com, who has the role `operator`."""
    return signed_in(world)


@pytest.fixture
def approvals(world: World, admin: Caller, person: Browser) -> Caller:
    """An agent whose inbox `person` answers."""
    agent = world.agent("acme", "approvals", verbs("main"))
    assert change(admin, agent, answered_by=["ops@example.com"]).status_code == 200
    return agent
