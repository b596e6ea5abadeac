"""A producer and two candidates for its assignments."""

from __future__ import annotations

import pytest

from tests.support.world import Caller, World, verbs


@pytest.fixture
def producer(world: World) -> Caller:
    """A service that publishes everywhere and sees nothing else."""
    return world.service("acme", "planner", ["tenant:events:publish"])


@pytest.fixture
def one(world: World) -> Caller:
    return world.agent("acme", "one", verbs("main"))


@pytest.fixture
def two(world: World) -> Caller:
    return world.agent("acme", "two", verbs("main"))
