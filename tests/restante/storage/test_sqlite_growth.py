"""Test that SQLite's files keep neither space nor content that they no longer need."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import Engine

from restante.storage.engine import WAL_LIMIT_BYTES, make_engine

SECRET = b"a private note. "
LARGE = SECRET * (2 * WAL_LIMIT_BYTES // len(SECRET))


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    engine = make_engine(f"sqlite:///{tmp_path}/db")
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE note (body)")
    yield engine
    engine.dispose()


def replace_note(engine: Engine, *bodies: bytes) -> None:
    for body in bodies:
        with engine.begin() as connection:
            connection.exec_driver_sql("DELETE FROM note")
            connection.exec_driver_sql("INSERT INTO note VALUES (?)", (body,))


def test_log_shrinks_and_loses_deleted_content_after_a_long_read(
    engine: Engine, tmp_path: Path
) -> None:
    log = tmp_path / "db-wal"
    with closing(sqlite3.connect(tmp_path / "db")) as backup:
        backup.executescript("BEGIN; SELECT * FROM note")
        replace_note(engine, LARGE, b"erased")
        assert log.stat().st_size > len(LARGE)

    replace_note(engine, b"merges the log", b"restarts the log")
    assert log.stat().st_size <= WAL_LIMIT_BYTES

    replace_note(engine, bytes(WAL_LIMIT_BYTES))
    assert [file.name for file in (log, tmp_path / "db") if SECRET in file.read_bytes()] == []
