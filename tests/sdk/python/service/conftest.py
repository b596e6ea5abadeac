"""An empty home directory and environment for the `service` commands."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from restante_agent.cli import service as commands
from restante_agent.runner.service.systemd import SystemdService


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    kept = {n: os.environ[n] for n in ("PATH", "CI", "PYTEST_CURRENT_TEST") if n in os.environ}
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(commands.MANAGERS, sys.platform, SystemdService)
    with patch.dict(os.environ, kept, HOME=str(tmp_path), clear=True):
        yield tmp_path
