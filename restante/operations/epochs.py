"""Detect that a database was restored from a backup.

A restored database would issue sequence numbers and generations a second time. So each history of a
database, called an epoch, has an id and a checkpoint that only grows. `serve` saves both in
`seen-*.json` in the instance folder, and refuses to start on an older database until `restante db
restored` has begun a new epoch. Running servers notice lost commits themselves: see
`storage.mysql.lost_commits`.

The source of `restante db copy` falls behind in the same way once its copy is served. The command
records the move in `moved-*.json`, and commands refuse the source until it has a new epoch.
"""

from __future__ import annotations

import hashlib
import json
import os
import secrets
from dataclasses import asdict, dataclass
from datetime import datetime, timedelta
from pathlib import Path

from sqlalchemy import insert, select, update
from sqlalchemy.orm import Session

from restante.errors import RestanteError
from restante.models.database import DatabaseEpoch
from restante.operations.instance_dir import write_private
from restante.storage.clock import database_now
from restante.storage.url import parse_database_url


class DatabaseOlderThanSeen(RestanteError):
    """The database went back to an earlier state. A backup was probably restored."""


class DatabaseMoved(DatabaseOlderThanSeen):
    """The database was copied to another one, which continues its history."""


COPYING = "copying:"
"""The prefix of the epoch id of a partial copy."""


class HalfCopied(RestanteError):
    """This database is an unfinished copy. Run the same `restante db copy` command again to finish it."""


@dataclass(frozen=True, slots=True)
class Epoch:
    """One history of a database. `checkpoint` only grows within it."""

    id: str
    started_at: str
    checkpoint: int

    def is_before(self, other: Epoch) -> bool:
        """Return whether this is an earlier state of the database than `other`."""
        if self.id == other.id:
            return self.checkpoint < other.checkpoint
        return self.started_at < other.started_at


def begin(session: Session, *, is_trial: bool = False) -> Epoch:
    """Replace the current epoch with a new one, and return it. See `is_trial` for the argument."""
    now = database_now(session)
    previous = session.scalar(select(DatabaseEpoch.started_at).with_for_update())
    # Epochs are ordered by their start, and a new primary's clock may be behind.
    started_at = now if previous is None else max(now, previous + timedelta(microseconds=1))
    row = {
        "epoch_id": secrets.token_hex(16),
        "started_at": started_at,
        "checkpoint": 0,
        "is_trial": is_trial,
    }
    if previous is None:
        session.execute(insert(DatabaseEpoch).values(row))
    else:
        session.execute(update(DatabaseEpoch).values({**row, "commits_lost_at": None}))
    return current(session)


def is_trial(session: Session) -> bool:
    """Return whether the database is a trial restore, whose servers must contact nobody."""
    return bool(session.scalar(select(DatabaseEpoch.is_trial)))


def mark_commits_lost(session: Session) -> None:
    """Make the servers of a MySQL or MariaDB database refuse requests until `begin` is called."""
    unmarked = update(DatabaseEpoch).where(DatabaseEpoch.commits_lost_at.is_(None))
    session.execute(unmarked.values(commits_lost_at=database_now(session)))


def commits_lost_at(session: Session) -> datetime | None:
    """Return when commits were found to be lost, or None if the database can be served."""
    return session.scalar(select(DatabaseEpoch.commits_lost_at))


def advance(session: Session) -> Epoch:
    """Increment the checkpoint and return the epoch."""
    current(session)
    session.execute(update(DatabaseEpoch).values(checkpoint=DatabaseEpoch.checkpoint + 1))
    return current(session)


def current(session: Session) -> Epoch:
    """Return the current epoch, starting one in a new database. Raises HalfCopied."""
    query = select(DatabaseEpoch.epoch_id, DatabaseEpoch.started_at, DatabaseEpoch.checkpoint)
    row = session.execute(query).one_or_none()
    if row is None:
        return begin(session)
    if row.epoch_id.startswith(COPYING):
        raise HalfCopied
    started_at: datetime = row.started_at
    return Epoch(row.epoch_id, started_at.isoformat(timespec="microseconds"), row.checkpoint)


def check_seen(folder: Path, database_url: str, present: Epoch) -> None:
    """Raise DatabaseOlderThanSeen if this installation has served a later state of the database.

    That includes the source of a finished copy, for which the error is DatabaseMoved.
    """
    check_not_moved(folder, database_url, present)
    file = _seen_file(folder, database_url)
    if file.exists() and present.is_before(_load_seen(file)):
        raise DatabaseOlderThanSeen(
            "The database was probably restored from a backup, because its data is older than the "
            "data that this server last saw. Run `restante db restored` once, which tells agents "
            "to reload their state. If you switched to a different database on purpose, delete "
            f"{file} instead."
        )


def has_seen(folder: Path, database_url: str) -> bool:
    """Return whether this installation has ever served the database at this URL."""
    return _seen_file(folder, database_url).exists()


def save_seen(folder: Path, database_url: str, present: Epoch) -> None:
    """Save the database's current epoch in the instance folder."""
    file = _seen_file(folder, database_url)
    write_private(file, json.dumps(asdict(present)) + "\n")


def record_move(folder: Path, source_url: str, target_url: str, epoch_id: str) -> None:
    """Record that an epoch continues in the target database, so that only that one is served."""
    forget_move(folder, target_url)
    move = {"epoch_id": epoch_id, "target": parse_database_url(target_url).display_url}
    write_private(_moved_file(folder, source_url), json.dumps(move) + "\n")


def forget_move(folder: Path, database_url: str) -> None:
    """Allow a database to be served although it was the source of a copy."""
    _moved_file(folder, database_url).unlink(missing_ok=True)


def check_not_moved(folder: Path, database_url: str, present: Epoch) -> None:
    """Raise DatabaseMoved if the database's present epoch continues in a copy."""
    file = _moved_file(folder, database_url)
    if not os.access(file, os.R_OK):  # A command can run without access to the instance folder.
        return
    move = json.loads(file.read_text())
    if move["epoch_id"] == present.id:
        raise DatabaseMoved(
            f"This database was copied to {move['target']}, so it lacks all later changes, "
            "and a server could repeat finished events. Set RESTANTE_DATABASE_URL to the copy. To "
            "return to this database and lose those changes, run `restante db restored`. If no "
            f"server has used the copy, delete {file} instead."
        )


def _load_seen(file: Path) -> Epoch:
    return Epoch(**json.loads(file.read_text()))


def _seen_file(folder: Path, database_url: str) -> Path:
    return folder / f"seen-{_hash_database(database_url)}.json"


def _moved_file(folder: Path, database_url: str) -> Path:
    return folder / f"moved-{_hash_database(database_url)}.json"


def _hash_database(database_url: str) -> str:
    """Return a database's part of a file name, which does not reveal the password."""
    name = parse_database_url(database_url).identity
    return hashlib.sha256(name.encode()).hexdigest()[:16]


RESTORE_LOG_FILE = "restores.json"


class RestoreLog:
    """A record of how far each epoch related to a restored backup has skipped its counters.

    Without it, two restores of one backup would use the same numbers, and a claim from the first
    could be settled in the second. The record is in the instance folder, because a backup cannot
    know about later restores. The file holds one object per family of related epochs, which
    maps each id to its number of skips from the first.

    Attributes:
        skip_count: The number of skips that takes the backup past all related epochs.
    """

    def __init__(self, folder: Path, restored_id: str) -> None:
        self._file = folder / RESTORE_LOG_FILE
        families: list[dict[str, int]] = (
            json.loads(self._file.read_text()) if self._file.exists() else []
        )
        self._other_families = [family for family in families if restored_id not in family]
        self._family = next(
            (family for family in families if restored_id in family), {restored_id: 0}
        )
        self._next_position = max(self._family.values()) + 1
        self.skip_count = self._next_position - self._family[restored_id]

    def record(self, epoch_id: str) -> None:
        """Record the epoch that began after these skips."""
        family = {**self._family, epoch_id: self._next_position}
        write_private(self._file, json.dumps([*self._other_families, family]) + "\n")
