"""Test that `restante db copy` copies every row unchanged."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from sqlalchemy import delete, inspect, select, update
from sqlalchemy.orm import Session

from restante.inbox.events.steps import Step
from restante.models import metadata
from restante.models.coordination import MemoryEntry
from restante.models.inbox import EventContent, InboxEvent
from restante.models.stats import Sample
from restante.operations import copy as copying
from restante.operations import epochs
from restante.operations.copy import SKIPPED_TABLES, CopyError, copied_tables, copy
from restante.operations.epochs import HalfCopied
from restante.storage.engine import make_engine
from restante_server import migrate
from tests.restante.event_states import create_event_in_every_state
from tests.restante.operations.sample_rows import BYTES, INSTANT, TEXT, fill
from tests.restante.snapshot import snapshot
from tests.support.databases.per_worker import (
    TestDatabase,
    create_empty,
    create_with_tables,
    empty_tables,
)
from tests.support.factories import make_tenant
from tests.support.paths import ROOT

MIGRATIONS = ROOT / "migrations"


@pytest.fixture
def source_database(tmp_path: Path) -> Iterator[TestDatabase]:
    """Return the embedded SQLite database to copy from."""
    url, engine = create_with_tables("sqlite", "old", tmp_path)
    database = TestDatabase("sqlite", url, engine)
    database.run(epochs.advance)
    yield database
    engine.dispose()


def move(source_database: TestDatabase, new: TestDatabase) -> dict[str, Any]:
    def work(session: Session) -> dict[str, Any]:
        history = copying.load_epoch_row(session)
        found = copy(session, new, Mock())
        new.run(lambda s: copying.finish(s, history))
        return {name: content.rows for name, content in found.items()}

    return source_database.run(work)


@pytest.mark.slow
def test_events_in_every_state_are_copied_and_usable(
    source_database: TestDatabase, database: TestDatabase
) -> None:
    inbox = make_tenant(source_database).agent()
    hung = create_event_in_every_state(inbox)
    held = inbox.take_one("q", lease_seconds=40_000)
    inbox.redrive(hung["quarantined"])
    key = inbox.publish(idempotency_key="once", ordering_key="k").event_id
    before = snapshot(source_database)
    counts = move(source_database, database)
    assert snapshot(database) == before
    assert counts["restante_agent_inbox"] == len(
        [key for table, key in before if table == "restante_agent_inbox"]
    )
    database.clock_offset = source_database.clock_offset
    there = inbox.on(database)
    seen = inbox.page(limit=3)
    assert there.page(after_cursor=seen.next_cursor).events
    # the old claim settles, a new claim gets the next event, and the key is still known
    assert there.ack(held)["status"] == "completed"
    again = {e.id: e for e in there.take("q", limit=20)}
    assert again[hung["quarantined"]].generation == 2
    assert there.publish(idempotency_key="once", ordering_key="k").event_id == key
    head = there.inbox_row().head
    assert there.publish().sequence_number == head + 1


def test_copied_event_keeps_its_steps_and_can_save_more(
    source_database: TestDatabase, database: TestDatabase
) -> None:
    inbox = make_tenant(source_database).agent()
    inbox.publish()
    held = inbox.take_one(lease_seconds=40_000)
    inbox.renew(held, step=Step("größe", '"€"'.encode()))
    move(source_database, database)
    there = inbox.on(database)
    there.renew(held, step=Step("größe", b"1"))
    there.renew(held, step=Step("next", b"2"))
    there.release(held)
    assert there.take_one().json["steps"] == {"größe": "€", "next": 2}


def test_every_table_is_copied_unchanged(
    source_database: TestDatabase, database: TestDatabase
) -> None:
    """Only the tables in SKIPPED_TABLES are left out."""
    create_event_in_every_state(make_tenant(source_database).agent())
    fill(source_database)
    before = snapshot(source_database)
    counts = move(source_database, database)
    # the epoch and tables outside the snapshot are checked separately
    assert {*counts, "restante_database_epoch", *(table.name for table in SKIPPED_TABLES)} == set(
        metadata.tables
    )
    assert all(counts.values())
    assert snapshot(database) == before
    assert (
        database.run(lambda s: copying.checksum_table(s, Sample.__table__)).rows
        == counts[Sample.__tablename__]
        == 1
    )
    entry = database.run(lambda s: s.execute(select(MemoryEntry.__table__)).one())
    assert (entry.value, entry.entry_key) == (BYTES, TEXT[:200])
    assert entry.updated_at.microsecond != INSTANT.microsecond


def test_every_migrated_table_is_copied_or_explicitly_skipped(tmp_path: Path) -> None:
    """Fails when a new table is added without deciding whether to copy it."""
    engine = make_engine(create_empty("sqlite", "new", tmp_path))
    migrate.upgrade(engine, MIGRATIONS)
    known = {table.name for table in (*copied_tables(), *SKIPPED_TABLES)}
    assert set(inspect(engine).get_table_names()) - known == {"restante_alembic_version"}
    assert {table.name for table in SKIPPED_TABLES} == {
        "restante_node",
        "restante_open_stream",
        "restante_commit_mark",
        "restante_notification",
    }
    engine.dispose()


@pytest.mark.slow
def test_snapshot_comparison_detects_an_omitted_table(
    source_database: TestDatabase, database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(source_database)
    kept = [table for table in copied_tables() if table is not EventContent.__table__]
    monkeypatch.setattr(copying, "copied_tables", lambda: kept)
    before = snapshot(source_database)
    move(source_database, database)
    assert {table for table, _ in before.keys() - snapshot(database).keys()} == {
        "restante_event_content"
    }


def test_interrupted_copy_blocks_serving_and_resumes(
    source_database: TestDatabase, database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(source_database)
    monkeypatch.setattr("restante.storage.batches.RANGE_ROWS", 2)
    inbox = make_tenant(source_database).agent()
    for _ in range(5):
        inbox.publish()
    real, rows_there = copying._insert, []

    def broken(session: Session, table: Any, rows: list[Any]) -> None:
        if table is InboxEvent.__table__ and rows_there:
            raise ConnectionResetError
        rows_there.extend(rows if table is InboxEvent.__table__ else [])
        real(session, table, rows)

    monkeypatch.setattr(copying, "_insert", broken)
    with pytest.raises(ConnectionResetError):
        move(source_database, database)
    with pytest.raises(HalfCopied, match="again"):
        database.run(epochs.current)
    monkeypatch.setattr(copying, "_insert", real)
    move(source_database, database)
    assert snapshot(database) == snapshot(source_database)
    assert database.run(epochs.current) == source_database.run(epochs.current)


def test_progress_of_each_step_ends_at_its_total_also_after_resuming(
    source_database: TestDatabase, database: TestDatabase
) -> None:
    fill(source_database)
    for _ in ("first run", "resumed"):
        progress = Mock()
        checksums = source_database.run(partial(copy, target=database, progress=progress))
        total = sum(checksum.rows for checksum in checksums.values())
        steps: list[list[Any]] = []
        for name, args, options in progress.mock_calls:
            if name == "start_step":
                steps.append([*args, options["total"], 0])
            else:
                steps[-1][-1] += args[0]
        assert steps == [["Copying", total, total], ["Verifying", total, total]]


def test_non_empty_target_is_rejected_and_unchanged(
    source_database: TestDatabase, database: TestDatabase
) -> None:
    inbox = make_tenant(database).agent()
    inbox.publish()
    before = snapshot(database)
    with pytest.raises(CopyError, match="restante_agent_inbox"):
        move(source_database, database)
    assert snapshot(database) == before


def test_partial_copy_of_another_source_is_rejected(
    source_database: TestDatabase, database: TestDatabase
) -> None:
    source_database.run(lambda session: copy(session, database, Mock()))
    source_database.run(epochs.advance)  # the source was used again
    with pytest.raises(CopyError, match="made before the source changed"):
        move(source_database, database)


def test_row_added_during_copy_is_detected(
    source_database: TestDatabase, database: TestDatabase
) -> None:
    inbox = make_tenant(source_database).agent()
    inbox.publish()
    source_database.run(lambda session: copy(session, database, Mock()))
    gone = delete(EventContent)
    database.run(lambda session: session.execute(gone))
    changed = update(InboxEvent).values(attempts=3)
    source_database.run(lambda session: session.execute(changed))
    with pytest.raises(CopyError, match="restante_agent_inbox has different contents"):
        move(source_database, database)


def test_activity_checksum_detects_writes(source_database: TestDatabase) -> None:
    inbox = make_tenant(source_database).agent()
    before = source_database.run(copying.checksum_activity)
    assert source_database.run(copying.checksum_activity) == before
    inbox.publish()
    assert source_database.run(copying.checksum_activity) != before


@pytest.mark.slow
def test_copy_back_from_server_to_sqlite(
    source_database: TestDatabase, database: TestDatabase, tmp_path: Path
) -> None:
    inbox = make_tenant(database).agent()
    create_event_in_every_state(inbox)
    fill(database)
    database.run(epochs.current)
    before = snapshot(database)
    empty_tables(source_database.engine)
    move(database, source_database)
    assert snapshot(source_database) == before
