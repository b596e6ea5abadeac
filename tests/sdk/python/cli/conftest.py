"""Fixtures for the tests of `restante-agent`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.sdk.python.cli.shell_agent import ShellAgent, serve_world
from tests.sdk.python.command_line import Cli
from tests.sdk.python.fake_server import FakeServer
from tests.support.world import Caller, World


@pytest.fixture
def cli(server: FakeServer, tmp_path: Path) -> Cli:
    return Cli(server, tmp_path)


@pytest.fixture
def shell(world: World, alice: Caller, tmp_path: Path) -> Iterator[ShellAgent]:
    """Run commands as alice, against `world` over HTTP."""
    with serve_world(world) as url:
        yield ShellAgent(url, alice, tmp_path)
