"""Test detection of a database that was restored from a backup."""

from __future__ import annotations

import stat
from pathlib import Path
from unittest.mock import Mock

import pytest

from restante.operations import epochs
from restante.operations.epochs import DatabaseOlderThanSeen, Epoch
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import pass_time
from tests.support.jobs import make_job

URL = "mysql://restante:hidden@db.example:3307/mail"


def test_new_database_starts_an_epoch(database: TestDatabase) -> None:
    first = database.run(epochs.current)
    assert first.checkpoint == 0
    assert database.run(epochs.current) == first
    assert database.run(epochs.advance).checkpoint == 1
    assert database.run(epochs.advance) == Epoch(first.id, first.started_at, 2)


def test_unchanged_history_is_accepted(database: TestDatabase, tmp_path: Path) -> None:
    epochs.check_seen(tmp_path, URL, database.run(epochs.current))
    for _ in range(3):
        present = database.run(epochs.advance)
        epochs.check_seen(tmp_path, URL, present)
        epochs.save_seen(tmp_path, URL, present)
        epochs.check_seen(tmp_path, URL, present)


def test_earlier_checkpoint_is_detected_as_restored_backup(
    database: TestDatabase, tmp_path: Path
) -> None:
    backup = database.run(epochs.current)
    epochs.save_seen(tmp_path, URL, database.run(epochs.advance))
    with pytest.raises(DatabaseOlderThanSeen, match="restante db restored"):
        epochs.check_seen(tmp_path, URL, backup)


def test_new_epoch_is_accepted_at_any_checkpoint(database: TestDatabase, tmp_path: Path) -> None:
    for _ in range(5):
        epochs.save_seen(tmp_path, URL, database.run(epochs.advance))
    pass_time(database, 1)
    begun = database.run(epochs.begin)
    assert begun.checkpoint == 0
    epochs.check_seen(tmp_path, URL, begun)


def test_backup_of_earlier_epoch_is_detected(database: TestDatabase, tmp_path: Path) -> None:
    for _ in range(5):
        backup = database.run(epochs.advance)
    pass_time(database, 1)
    epochs.save_seen(tmp_path, URL, database.run(epochs.begin))
    with pytest.raises(DatabaseOlderThanSeen):
        epochs.check_seen(tmp_path, URL, backup)


def test_checkpoints_are_tracked_per_database(database: TestDatabase, tmp_path: Path) -> None:
    backup = database.run(epochs.current)
    epochs.save_seen(tmp_path, URL, database.run(epochs.advance))
    epochs.check_seen(tmp_path, URL.replace("mail", "other"), backup)
    # another password or driver is the same database
    changed = "mysql+pymysql://other:word@db.example:3307/mail"
    with pytest.raises(DatabaseOlderThanSeen):
        epochs.check_seen(tmp_path, changed, backup)


def test_checkpoint_file_is_private_and_has_no_password(
    database: TestDatabase, tmp_path: Path
) -> None:
    epochs.save_seen(tmp_path, URL, database.run(epochs.current))
    (file,) = tmp_path.iterdir()
    assert "hidden" not in file.read_text() + file.name
    assert stat.S_IMODE(file.stat().st_mode) == 0o600


def test_server_advances_checkpoint_and_stops_on_older_database(
    database: TestDatabase, tmp_path: Path
) -> None:
    checkpoint = make_job(
        "checkpoint", database, settings=Mock(instance=tmp_path, database_url=URL)
    )
    marks = [checkpoint.run_once()["checkpoint"] for _ in range(2)]
    assert marks == [1, 2]
    (file,) = tmp_path.iterdir()
    seen = file.read_text()
    table = epochs.DatabaseEpoch.__table__
    database.run(lambda s: s.execute(table.update().values(checkpoint=0)))
    with pytest.raises(DatabaseOlderThanSeen):
        checkpoint.run_once()
    assert file.read_text() == seen
