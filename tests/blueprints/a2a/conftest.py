"""Fixtures for an A2A agent and its caller."""

from __future__ import annotations

import pytest

from tests.blueprints.support.a2a import A2AClient, turn_on_a2a
from tests.support.world import Caller, World


@pytest.fixture
def client(world: World, alice: Caller, ci: Caller) -> A2AClient:
    """The service ci as a caller of alice's endpoint."""
    turn_on_a2a(world, alice)
    return A2AClient(ci, alice.id)
