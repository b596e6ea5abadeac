"""Fixtures for the tests of tokens and logins."""

from __future__ import annotations

import pytest

from tests.blueprints.oauth.login_helpers import Login, make_approver
from tests.support.clock import FakeClock
from tests.support.databases.per_worker import TestDatabase
from tests.support.world import World, verbs


@pytest.fixture
def key_clock(world: World, clock: FakeClock) -> FakeClock:
    """Stop the clock that limits how often the process reloads the token keys."""
    world.state.authenticator.monotonic = clock
    return clock


@pytest.fixture
def login(world: World, database: TestDatabase, key_clock: FakeClock) -> Login:
    """An agent bob and a member of its tenant, on each database."""
    bob = world.agent("acme", "bob", verbs("main", "read", "claim", "publish"))
    return Login(world, bob, make_approver(world.tenants["acme"]))
