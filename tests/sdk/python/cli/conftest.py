"""Fixtures for the tests of `restante-agent`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.sdk.python.command_line import Cli
from tests.sdk.python.fake_server import FakeServer


@pytest.fixture
def cli(server: FakeServer, tmp_path: Path) -> Cli:
    return Cli(server, tmp_path)
