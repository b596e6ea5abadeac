from __future__ import annotations

import pytest

from tests.blueprints.support.administration import administrator
from tests.support.world import Caller, World


@pytest.fixture
def admin(world: World) -> Caller:
    return administrator(world)


@pytest.fixture
def triager(world: World) -> Caller:
    """A service that may read and change quarantine, and nothing else."""
    return world.service("acme", "triager", ["tenant:quarantine:read", "tenant:quarantine:write"])
