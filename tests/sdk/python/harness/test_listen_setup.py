"""The checks and the local files of `listen --harness`. These tests need no real harness."""

from __future__ import annotations

import os
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path
from unittest.mock import patch

import pytest
from click.testing import CliRunner

from restante_agent.cli.main import main
from restante_agent.runner.harnesses.codex import parse_reset_time
from restante_agent.runner.listener.record_store import KEEP_SECONDS, RecordStore

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("options", "version", "message"),
    [
        ("--harness claude", None, "needs either --prompt"),
        ("--harness claude --prompt=", None, "The prompt is empty"),
        ("--harness claude --prompt x --print", None, "Provide one of"),
        ("--print --tools Read", None, "--tools needs --harness"),
        ("--harness codex --prompt x --approvals a", None, "needs --harness claude"),
        ("--harness claude --prompt x --approvals a", None, "needs tools"),
        ("--harness codex --prompt x --tools Read", None, "Codex has no tool 'Read'"),
        ("--harness claude --prompt x --folder /", None, "could read"),
        ("--harness codex --prompt x", None, "Cannot find the program 'codex'"),
        ("--harness claude --prompt x", "2.1.99", "2.1.99 is too old"),
        ("--harness codex --prompt x", "codex-cli 0.98.0", "0.98.0 is too old"),
        ("--harness claude --prompt x", "broken", "printed no version"),
        ("--harness claude --prompt x", "10.0.0", "Repair the file"),
        ("--harness codex --prompt x", "10.0.0", "Repair the file"),
    ],
)
def test_mistake_is_reported_without_a_server(
    tmp_path: Path, options: str, version: str | None, message: str
) -> None:
    for name in ("claude", "codex") if version else ():
        (tmp_path / name).write_text(f"#!/bin/sh\necho {version}\n")
        (tmp_path / name).chmod(0o755)
    for name in ("settings.json", "config.toml"):
        (tmp_path / name).write_text("{")
    folders = ("PATH", "RESTANTE_STATE_DIR", "CLAUDE_CONFIG_DIR", "CODEX_HOME")
    env = dict.fromkeys(folders, str(tmp_path)) | {
        "RESTANTE_URL": "http://127.0.0.1:9",
        "RESTANTE_CLIENT_ID": f"agt_{'0' * 32}",
        "RESTANTE_CLIENT_SECRET": "secret",
    }
    with patch("logging.basicConfig"):
        result = CliRunner().invoke(main, f"listen {options} --until-empty --give-up 0", env=env)
    assert result.exit_code == 2
    assert message in " ".join(result.output.split())


@pytest.mark.parametrize("variable", ["HOME", "CLAUDE_CONFIG_DIR", "CODEX_HOME"])
def test_folder_with_a_harness_login_is_rejected(tmp_path: Path, variable: str) -> None:
    (folder := tmp_path / "work").mkdir()
    env = dict.fromkeys(("CLAUDE_CONFIG_DIR", "CODEX_HOME", "PATH"), "") | {
        variable: str(folder),
        "RESTANTE_STATE_DIR": str(tmp_path / "state"),
        "RESTANTE_URL": "http://127.0.0.1:9",
        "RESTANTE_CLIENT_ID": f"agt_{'0' * 32}",
        "RESTANTE_CLIENT_SECRET": "secret",
    }
    argv = ["listen", "--harness=claude", "--prompt=x", f"--folder={folder}"]
    with patch("logging.basicConfig"):
        result = CliRunner().invoke(main, argv, env=env)
    assert "could read your credentials" in " ".join(result.output.split())


def test_store_is_private_and_prunes_old_records(tmp_path: Path) -> None:
    store = RecordStore(tmp_path / "store")
    old, new = store.put("old", {"id": 1}), store.put("../new", {"id": 2})
    assert [path.stat().st_mode & 0o777 for path in (new, new.parent)] == [0o600, 0o700]
    os.utime(old, (0, time.time() - KEEP_SECONDS - 1))
    store.prune()
    assert (store.get("old"), store.get("../new")) == ({}, {"id": 2})
    new.write_text("{")
    assert store.get("../new") == {}


def test_concurrent_writers_never_expose_a_partial_record(tmp_path: Path) -> None:
    def write_and_read(number: int) -> bool:
        store = RecordStore(tmp_path)
        store.prune()
        store.put("key", {"id": number})
        return "id" in store.get("key")

    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(write_and_read, range(100)))


@pytest.mark.parametrize(
    ("ending", "minutes"),
    [("at 12:30 AM.", 21), ("at 4:10 PM.", 961), ("at Mar 3rd, 2027 12:09 AM.", 2880)],
)
def test_codex_reset_time_is_local_and_rounded_up(ending: str, minutes: int) -> None:
    now = datetime(2027, 3, 1, 0, 10).astimezone()
    assert parse_reset_time(f"Try again {ending}", now) == now.timestamp() + minutes * 60
    assert parse_reset_time("Try again later.", now) is None
