"""These tests have a server of their own, because they move its clock."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.end_to_end.laptop.simulator import Laptop, Simulation


@pytest.fixture(scope="module")
def shared_simulation(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Simulation]:
    with ExitStack() as stack:
        yield Simulation(tmp_path_factory.mktemp("simulation"), stack)


@pytest.fixture
def simulation(shared_simulation: Simulation) -> Iterator[Simulation]:
    with shared_simulation.use_new_agent() as simulation:
        yield simulation


@pytest.fixture
def laptop(simulation: Simulation) -> Laptop:
    return Laptop(simulation)
