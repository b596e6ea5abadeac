"""Fixtures for the pages that change scopes."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.members import ScopeSetup
from tests.support.world import World, verbs


@pytest.fixture
def setup(world: World) -> ScopeSetup:
    agent = world.agent("acme", "laptop", verbs("main", "read", "claim", "publish"))
    return ScopeSetup(world, agent, signed_in(world, role=Role.TENANT_ADMIN))
