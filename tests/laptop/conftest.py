"""Each test has its own server, because it moves the clock."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.laptop.simulator import Laptop, Simulation


@pytest.fixture
def simulation(tmp_path: Path) -> Iterator[Simulation]:
    with ExitStack() as stack:
        yield Simulation(tmp_path, stack)


@pytest.fixture
def laptop(simulation: Simulation) -> Laptop:
    return Laptop(simulation)
