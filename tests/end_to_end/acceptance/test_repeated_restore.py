"""Test that repeated restores never reuse sequence numbers."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from restante.storage.numbering import SKIP_SIZE
from tests.support.serving import RestanteCommand


def copy(source: Path, target: Path) -> None:
    with closing(sqlite3.connect(source)) as one, closing(sqlite3.connect(target)) as other:
        one.backup(other)


def test_each_restore_skips_past_all_earlier_sequence_numbers(tmp_path: Path) -> None:
    live, first, second = (tmp_path / name for name in ("mail.db", "first", "second"))
    command = RestanteCommand(
        f"sqlite:///{live}", settings={"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    )
    command.upgrade()
    command.create_tenant("acme")
    command.create_agent("acme", "bob")

    def leaps_after_restoring(backup: Path) -> float:
        copy(backup, live)
        command.json("db", "restored")
        with closing(sqlite3.connect(live)) as connection:
            return (
                int(connection.execute("SELECT head FROM restante_inbox").fetchone()[0]) / SKIP_SIZE
            )

    copy(live, first)
    assert leaps_after_restoring(first) == 1
    copy(live, second)
    assert [leaps_after_restoring(backup) for backup in (first, second, first)] == [2, 3, 4]
