"""Fixtures for `listen --harness`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.sdk.harness.workstation import Workstation, open_workstation
from tests.sdk.real_server import Server


@pytest.fixture
def station(real_server: Server, tmp_path: Path) -> Iterator[Workstation]:
    with open_workstation(real_server, tmp_path) as opened:
        yield opened
