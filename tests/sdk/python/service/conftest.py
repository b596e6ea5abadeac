"""An empty home directory and environment for the `service` commands."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
from click.testing import CliRunner, Result

from restante_agent.cli import service as commands
from restante_agent.cli.main import main
from restante_agent.service.plan import Listener
from restante_agent.service.systemd import SystemdService

AWKWARD = 'a %h $X ${X} "q" \' \\n \n\t; <&> 日本\\'


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    kept = {n: os.environ[n] for n in ("PATH", "CI", "PYTEST_CURRENT_TEST") if n in os.environ}
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(commands.MANAGERS, sys.platform, SystemdService)
    with patch.dict(os.environ, kept, HOME=str(tmp_path), clear=True):
        yield tmp_path


def run_service(*arguments: str, **variables: str) -> Result:
    with patch.dict(os.environ, variables):
        return CliRunner().invoke(main, ["service", *arguments], catch_exceptions=False)


def print_listener(*arguments: str, **variables: str) -> Listener:
    """Return the listener in the file that `service install --print` shows."""
    result = run_service("install", "--print", *arguments, **variables)
    assert result.exit_code == 0, result.stderr
    return commands.MANAGERS[sys.platform]("default").decode(result.stdout_bytes)
