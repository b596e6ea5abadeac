"""A backup that fails or is stopped leaves nothing behind."""

from __future__ import annotations

import os
import signal
import sqlite3
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.serving import RestanteCommand, RestanteProcess, copy_sqlite_template
from tests.support.waiting import wait_until

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class DumpScript:
    """The daily script, with another folder and a dump program whose last line a test chooses."""

    def __init__(self, folder: Path, last_line: str) -> None:
        self.backups = folder / "backups"
        text = (ROOT / "deploy/systemd/restante-backup").read_text()
        script, program = folder / "restante-backup", folder / "mariadb-dump"
        script.write_text(text.replace("/var/backups/restante", str(self.backups)))
        program.write_text(f"#!/bin/sh\necho 'The first table'\n{last_line}\n")
        program.chmod(0o700)
        env = {"PATH": f"{folder}:{os.environ['PATH']}"}
        # Under nohup, the shell would inherit an ignored SIGHUP, which it cannot trap.
        previous = signal.signal(signal.SIGHUP, signal.SIG_DFL)
        try:
            self.process = Process(["sh", script], log=folder / "log", env=env)
        finally:
            signal.signal(signal.SIGHUP, previous)

    def read_backups(self) -> list[str]:
        return [file.read_text() for file in self.backups.glob("*")]


def test_failed_dump_leaves_only_the_last_good_one(tmp_path: Path) -> None:
    good = DumpScript(tmp_path, "echo 'The end'")
    assert good.process.popen.wait(60) == 0
    failed = DumpScript(tmp_path, "exit 5")
    assert failed.process.popen.wait(60) == 5
    assert failed.read_backups() == ["The first table\nThe end\n"]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_stopped_dump_leaves_no_file_and_no_process(tmp_path: Path, number: signal.Signals) -> None:
    script = DumpScript(tmp_path, "exec sleep 600")
    wait_until(lambda: any(script.read_backups()), "the dump to start")
    (dump,) = psutil.Process(script.process.pid).children()
    script.process.signal(number)
    assert script.process.popen.wait(60) == 1
    assert (script.read_backups(), dump.is_running()) == ([], False)


def start_blocked_backup(folder: Path, blocker: sqlite3.Connection) -> RestanteProcess:
    """Start a backup, and return while it waits for the lock that `blocker` takes."""
    blocker.execute("PRAGMA locking_mode=EXCLUSIVE")
    blocker.execute("BEGIN EXCLUSIVE")
    (backups := folder / "backups").mkdir()
    env = RestanteCommand(f"sqlite:///{folder}/restante.db").environment
    process = RestanteProcess(["db", "backup", f"{backups}/one.db"], log=folder / "log", env=env)
    wait_until(lambda: any(backups.glob("*/copy.db")), "the backup to start")
    return process


@pytest.mark.parametrize("number", STOP_SIGNALS)
def test_stopped_sqlite_backup_leaves_nothing(tmp_path: Path, number: signal.Signals) -> None:
    copy_sqlite_template(f"sqlite:///{tmp_path}/restante.db")
    with closing(sqlite3.connect(tmp_path / "restante.db")) as blocker:
        process = start_blocked_backup(tmp_path, blocker)
        process.signal(number)
    assert process.popen.wait(60) == 1
    assert list((tmp_path / "backups").iterdir()) == []


def test_next_backup_deletes_the_copy_of_a_killed_one_but_not_of_a_running_one(
    tmp_path: Path,
) -> None:
    other, backups = RestanteCommand(f"sqlite:///{tmp_path}/other.db"), tmp_path / "backups"
    for name in ("restante", "other"):
        copy_sqlite_template(f"sqlite:///{tmp_path}/{name}.db")
    with closing(sqlite3.connect(tmp_path / "restante.db")) as blocker:
        process = start_blocked_backup(tmp_path, blocker)
        process.signal(signal.SIGSTOP)
        other.text("db", "backup", f"{backups}/two.db")
        assert any(backups.glob("*/copy.db"))
        process.kill()
    other.text("db", "backup", f"{backups}/three.db")
    assert sorted(file.name for file in backups.iterdir()) == ["three.db", "two.db"]
