"""The journal of completed events, which also holds the read position."""

from __future__ import annotations

import os
import re
import sqlite3
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from io import FileIO
from pathlib import Path
from threading import Lock
from typing import Any

import filelock

from restante_agent import _json
from restante_agent._internal.owners import check_files
from restante_agent._internal.state_directory import check_state_directory
from restante_agent.errors import ConfigurationError

LARGE_BYTES = 8 * 1024
LARGE_TOTAL_BYTES = 64 * 1024 * 1024
"""Events with a result above `LARGE_BYTES` are kept up to this total, newest first."""

_INSERT = "INSERT OR IGNORE INTO finished (event_id, result) VALUES (?, ?)"
# An entry that was cut short does not match.
_RECENT_ENTRY = re.compile(r"\n(\S+) ((?:[0-9a-f]{2})*);")
_PRUNE_LARGE = """
DELETE FROM finished WHERE number IN (
    SELECT number FROM (
        SELECT number, sum(length(result)) OVER (ORDER BY number DESC) - length(result) AS newer
        FROM finished WHERE length(result) > ?
    ) WHERE newer >= ?
)
"""
_SCHEMA = """
CREATE TABLE IF NOT EXISTS finished (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    event_id TEXT NOT NULL UNIQUE,
    result BLOB
);
CREATE TABLE IF NOT EXISTS position (
    only_row INTEGER PRIMARY KEY CHECK (only_row = 1),
    cursor INTEGER NOT NULL,
    epoch TEXT NOT NULL
);
"""


@dataclass(frozen=True, slots=True)
class CompletedEvent:
    """A journal entry, with the handler's result."""

    result: Any


@dataclass(frozen=True, slots=True)
class Position:
    """A read position: all events up to `cursor` in `epoch` have been seen."""

    cursor: int
    epoch: str


class Journal:
    """A SQLite file with an agent's last `limit` completed events and its read position.

    The worker adds an event after the handler succeeds and before it sends the ack. If the ack is
    lost, the redelivered event is acknowledged without running the handler again. Threads and
    processes may share the file. Without a `path`, the journal is in memory.

    A SQLite commit for each event would be a fast worker's largest cost. So `add` only appends to
    a second file, whose entries move into the database before every read and every `sync`. On
    Windows, `add` writes to the database.
    """

    def __init__(self, path: Path | None, *, limit: int = 10_000) -> None:
        self._limit, self._lock = limit, Lock()
        self._path = path and path.resolve()
        self._uses_recent = path is not None and filelock.has_fcntl
        self._recent: FileIO | None = None
        try:
            if path is not None:
                with check_state_directory(path.parent):
                    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
                    check_files(path.parent)  # SQLite would fail only at the first write.
            self._db = sqlite3.connect(
                path or ":memory:", timeout=15.0, isolation_level=None, check_same_thread=False
            )
            _create_schema(self._db)
        except (OSError, sqlite3.DatabaseError) as error:
            raise ConfigurationError(
                f"Cannot open {path}, the SQLite file that records completed events ({error}). "
                "Repair or delete the file, or choose another state directory. If you delete the "
                "file or change directories, your handler may run again for a completed event that "
                "is redelivered."
            ) from error

    def find(self, event_id: str) -> CompletedEvent | None:
        """Return the entry for an event, or None if it has none."""
        return self.find_all([event_id]).get(event_id)

    def find_all(self, event_ids: Sequence[str]) -> dict[str, CompletedEvent]:
        """Return the entries for those of the events that have one, by event ID."""
        self._move_recent()
        marks = ",".join("?" * len(event_ids))
        with self._lock:
            rows = self._db.execute(
                f"SELECT event_id, result FROM finished WHERE event_id IN ({marks})",  # noqa: S608 - only placeholders
                event_ids,
            ).fetchall()
        return {
            event_id: CompletedEvent(None if text is None else _json.loads_exact(text))
            for event_id, text in rows
        }

    def add(self, event_id: str, result: Any, *, sync: bool = True) -> None:
        """Store an event. Until the next `sync`, it survives a killed process but not a power cut."""
        text = b"" if result is None else _json.dumps(result)
        entry = f"\n{event_id} {text.hex()};".encode() if len(text) <= LARGE_BYTES else None
        if entry is None or not self._append_recent(entry):
            self._move_recent()
            with self._lock:
                self._db.execute(_INSERT, (event_id, text or None))
                if entry is None:
                    self._db.execute(_PRUNE_LARGE, (LARGE_BYTES, LARGE_TOTAL_BYTES))
        if sync:
            self.sync()

    def sync(self) -> None:
        """Delete the oldest entries beyond the limit, and write all entries to disk."""
        self._move_recent()
        self._write(
            "DELETE FROM finished WHERE number <= (SELECT max(number) FROM finished) - ?",
            (self._limit,),
        )

    def forget(self, event_id: str) -> None:
        """Remove an event, so that its next delivery runs the handler."""
        self._move_recent()
        self._write("DELETE FROM finished WHERE event_id = ?", (event_id,))

    def position(self) -> Position | None:
        """Return the saved position, or None if there is none."""
        with self._lock:
            row = self._db.execute("SELECT cursor, epoch FROM position").fetchone()
        return None if row is None else Position(*row)

    def advance(self, position: Position) -> None:
        """Save a position, unless a later one in the same epoch is already saved."""
        self._write(
            "INSERT INTO position (only_row, cursor, epoch) VALUES (1, ?, ?)"
            " ON CONFLICT (only_row) DO UPDATE SET cursor = excluded.cursor,"
            " epoch = excluded.epoch"
            " WHERE epoch <> excluded.epoch OR cursor < excluded.cursor",
            (position.cursor, position.epoch),
        )

    def reset(self, position: Position) -> None:
        """Save a position unconditionally, to recover from `CursorGone`."""
        self._write(
            "INSERT OR REPLACE INTO position (only_row, cursor, epoch) VALUES (1, ?, ?)",
            (position.cursor, position.epoch),
        )

    def close(self) -> None:
        with self._lock:
            self._db.close()
            if self._recent is not None:
                self._recent.close()

    def _append_recent(self, entry: bytes) -> bool:
        """Append an entry to the file of recent entries. Return False if that is not possible."""
        if not self._uses_recent:
            return False
        with self._lock:
            file = self._lock_recent()
            try:
                return file.write(entry) == len(entry)
            finally:
                filelock.unlock_descriptor(file.fileno())

    def _move_recent(self) -> None:
        """Move the recent entries of all processes, including killed ones, into the database."""
        if not self._uses_recent:
            return
        with self._lock:
            file = self._lock_recent()
            try:
                file.seek(0)
                if entries := _RECENT_ENTRY.findall(file.readall().decode("latin-1")):
                    rows = [(event_id, bytes.fromhex(text) or None) for event_id, text in entries]
                    with self._db:
                        self._db.execute("BEGIN IMMEDIATE")
                        self._db.executemany(_INSERT, rows)
                    file.truncate(0)
            finally:
                filelock.unlock_descriptor(file.fileno())

    def _lock_recent(self) -> FileIO:
        if self._recent is None:
            self._recent = FileIO(f"{self._path}-recent", "a+")
        # The blocking call costs much more, even if the lock is free.
        if not filelock.lock_descriptor(self._recent.fileno(), blocking=False):
            filelock.lock_descriptor(self._recent.fileno(), poll_interval=0.001)
        return self._recent

    def _write(self, statement: str, parameters: tuple[object, ...]) -> None:
        """Run a statement, and sync SQLite's write-ahead log, which holds all recent commits."""
        with self._lock:
            self._db.execute(statement, parameters)
        if self._path is None:
            return
        # Without the lock, so that handlers can add entries meanwhile. SQLite does not lock this
        # file, so closing it is safe. It is missing only if SQLite syncs each commit itself.
        with (
            suppress(FileNotFoundError),
            Path(f"{self._path}-wal").open("r+b", buffering=0) as file,
        ):
            os.fsync(file)


def _create_schema(db: sqlite3.Connection) -> None:
    # The switch to WAL ignores the busy timeout, so retry if another process is creating the file.
    for attempt in range(100):
        try:
            db.execute("PRAGMA journal_mode = WAL")
            break
        except sqlite3.OperationalError:
            if attempt == 99:
                raise
            time.sleep(0.05)
    db.execute("PRAGMA synchronous = NORMAL")
    db.executescript(_SCHEMA)
