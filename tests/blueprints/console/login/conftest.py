"""Fixtures for the tests of sign-in and of device logins."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.support.world import Caller, World, verbs


@pytest.fixture
def agent(world: World) -> Caller:
    """An agent that may read, claim, publish and write memory in main."""
    return world.agent("acme", "dock-tablet", verbs("main", "read", "claim", "publish", "memory"))


@pytest.fixture
def browser(world: World) -> Browser:
    return signed_in(world, role=Role.TENANT_ADMIN)
