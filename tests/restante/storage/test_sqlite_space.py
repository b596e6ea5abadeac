"""Test that a SQLite database reuses the space of deleted payloads, and returns free space."""

from __future__ import annotations

import os
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import orjson
import pytest

from restante.inbox.leasing.settle import Ack, settle_many
from restante.storage import sqlite_space
from restante.storage.engine import make_engine
from restante_server import migrate
from restante_server.app_root import MIGRATIONS
from restante_server.jobs.base import TRANSIENT_ERRORS
from tests.support.databases.per_worker import TestDatabase, tune_engine
from tests.support.factories import AgentInbox, make_tenant, pass_time
from tests.support.jobs import make_job
from tests.support.serving import copy_sqlite_template

MIB = 2**20
SECRET = "a private note. "


@pytest.fixture
def file(tmp_path: Path) -> Path:
    copy_sqlite_template(f"sqlite:///{tmp_path}/restante.db")
    return tmp_path / "restante.db"


@pytest.fixture
def migrated(file: Path) -> Iterator[TestDatabase]:
    """Return a database that `restante db upgrade` has created."""
    engine = make_engine(f"sqlite:///{file}")
    tune_engine(engine)
    yield TestDatabase("sqlite", f"sqlite:///{file}", engine)
    engine.dispose()


def publish(inbox: AgentInbox, count: int, payload_bytes: int) -> None:
    payload = orjson.dumps(SECRET * (payload_bytes // len(SECRET)))
    inbox.publish_many(
        inbox.publication(payload=payload, idempotency_key=os.urandom(8).hex())
        for _ in range(count)
    )


def complete_all(inbox: AgentInbox) -> None:
    while events := inbox.take(limit=100):
        acks = [Ack(event.id, event.generation, orjson.dumps("r" * 200)) for event in events]
        inbox.run(lambda session, acks=acks: settle_many(session, inbox.agent, acks))  # type: ignore[misc]  # mypy cannot infer a lambda with a default


def clean_up(database: TestDatabase) -> int:
    """Run the cleanup job until it pauses, and return the number of pages that it released."""
    job, released = make_job("cleanup", database), 0
    while True:
        result = job.run_once()
        released += result["free_page"]
        if not result["more"]:
            return released


def run_sql(file: Path, *statements: str) -> int:
    """Run statements, move the write-ahead log into the file, and return the file's size."""
    with closing(sqlite3.connect(file, isolation_level=None)) as connection:
        for statement in (*statements, "PRAGMA wal_checkpoint(TRUNCATE)"):
            connection.execute(statement)
    return file.stat().st_size


@pytest.mark.parametrize("payload_bytes", [300, 1_000, 20_000])
def test_space_of_completed_payloads_is_reused(
    migrated: TestDatabase, file: Path, payload_bytes: int
) -> None:
    inbox, empty = make_tenant(migrated).agent(), run_sql(file)
    for _ in range(100):
        publish(inbox, 20, payload_bytes)
        complete_all(inbox)
    growth = run_sql(file) - empty
    assert SECRET.encode() not in file.read_bytes()
    assert MIB < growth <= 1.3 * (run_sql(file, "VACUUM") - empty)


def test_file_shrinks_after_a_large_backlog_completes(migrated: TestDatabase, file: Path) -> None:
    inbox, empty = make_tenant(migrated).agent(), run_sql(file)
    for _ in range(10):
        publish(inbox, 10, 150_000)
    assert run_sql(file) > empty + 14 * MIB
    complete_all(inbox)
    publish(inbox, 1, 150_000)
    pass_time(migrated, 60)
    clean_up(migrated)
    assert file.stat().st_size < empty + 2 * MIB
    assert len(inbox.take_one().json["payload"]) == 150_000


def test_steady_traffic_does_not_resize_the_file(migrated: TestDatabase) -> None:
    inbox = make_tenant(migrated).agent()
    publish(inbox, 20, 20_000)
    complete_all(inbox)
    assert clean_up(migrated) == 0


def test_deleted_payload_leaves_the_file_of_a_quiet_server(
    migrated: TestDatabase, file: Path
) -> None:
    inbox = make_tenant(migrated).agent()
    publish(inbox, 1, 1_000)
    run_sql(file)
    complete_all(inbox)
    clean_up(migrated)
    # Closing the file in this process would release SQLite's locks, so this read comes last.
    assert SECRET.encode() not in file.read_bytes()


def test_failure_of_the_driver_is_a_database_error_for_the_job(
    migrated: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A checkpoint fails on a full disk, and the job must not report that as a bug."""
    monkeypatch.setattr(sqlite_space, "_READ_FREE_PAGES", "SELECT * FROM missing")
    with pytest.raises(TRANSIENT_ERRORS):
        sqlite_space.release_free_pages(migrated)


@pytest.fixture
def old_file(migrated: TestDatabase, file: Path) -> Path:
    """Return a file of an earlier version, which has free pages and one pending event."""
    run_sql(file, "PRAGMA auto_vacuum=NONE", "VACUUM")
    inbox = make_tenant(migrated).agent()
    publish(inbox, 20, 150_000)
    complete_all(inbox)
    publish(inbox, 1, 1_000)
    assert clean_up(migrated) == 0
    return file


def read_mode_and_pending(file: Path) -> tuple[int, int]:
    query = (
        "SELECT auto_vacuum, (SELECT count(payload) FROM restante_event_content)"
        " FROM pragma_auto_vacuum"
    )
    with closing(sqlite3.connect(file)) as connection:
        mode, pending = connection.execute(query).fetchone()
    return mode, pending


def test_upgrade_lets_an_existing_file_shrink(migrated: TestDatabase, old_file: Path) -> None:
    before = run_sql(old_file)
    migrate.upgrade(migrated.engine, MIGRATIONS)
    assert old_file.stat().st_size < before - 2 * MIB
    assert read_mode_and_pending(old_file) == (2, 1)


def test_upgrade_on_a_full_disk_leaves_the_file_and_says_why(
    migrated: TestDatabase,
    old_file: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=MIB, total=1000 * MIB))
    with caplog.at_level("WARNING", sqlite_space.log.name):
        migrate.upgrade(migrated.engine, MIGRATIONS)
    assert "MiB of free space" in caplog.text
    assert read_mode_and_pending(old_file) == (0, 1)
