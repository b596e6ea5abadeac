"""Test tailing the notification table when IDs commit out of order."""

from __future__ import annotations

import pytest
from sqlalchemy import delete, insert

from restante.models.notifications import Notification
from restante.notifications.notify import InboxSignal
from restante.notifications.tailer import (
    GAP_TIMEOUT_SECONDS,
    MAX_GAPS,
    MAX_ROWS,
    RETENTION_SECONDS,
    NotificationPruner,
    Tailer,
)
from tests.support.clock import FakeClock
from tests.support.databases.per_worker import TestDatabase

pytestmark = pytest.mark.quick

ME, P = b"m" * 16, b"p" * 16


@pytest.fixture(autouse=True)
def drop_deleted_rows(database: TestDatabase) -> None:
    """Start with an empty index, because these tests reuse IDs below those of deleted rows.

    While MySQL purges such rows, a backward scan such as MAX can miss a live one (see MySQL bug
    114248). A server does not delete its newest notification.
    """
    if database.dialect == "mysql":
        with database.engine.begin() as connection:
            connection.exec_driver_sql(f"TRUNCATE TABLE {Notification.__tablename__}")


def put(database: TestDatabase, *ids: int) -> None:
    """Insert notification rows with these IDs, using each ID as the head."""
    rows = [{"notification_id": i, "recipient_id": ME, "project_id": P, "head": i} for i in ids]
    database.run(lambda session: session.execute(insert(Notification), rows))


def read(database: TestDatabase, tailer: Tailer) -> list[int | None]:
    """Return the heads of the notifications that one poll finds."""
    return [ring.head for ring in tailer.advance(database.run(tailer.read))]


def test_starts_at_the_end_and_reads_each_row_once(database: TestDatabase) -> None:
    put(database, 1, 2, 3)
    tailer = Tailer()
    assert read(database, tailer) == []
    put(database, 4, 5)
    assert read(database, tailer) == [4, 5]
    assert read(database, tailer) == []


def test_a_lower_id_that_commits_later_is_found(database: TestDatabase) -> None:
    tailer = Tailer()
    put(database, 10)
    read(database, tailer)
    put(database, 13)
    assert read(database, tailer) == [13]
    put(database, 11)
    assert read(database, tailer) == [11]
    put(database, 12, 14)
    assert read(database, tailer) == [12, 14]
    assert read(database, tailer) == []


def test_id_allocated_before_start_is_found(database: TestDatabase) -> None:
    put(database, 10)
    tailer = Tailer()
    read(database, tailer)
    put(database, 9)
    assert read(database, tailer) == [9]


def test_rolled_back_ids_are_eventually_dropped(database: TestDatabase, clock: FakeClock) -> None:
    tailer = Tailer(clock=clock)
    put(database, 1)
    read(database, tailer)
    put(database, 5)
    read(database, tailer)
    assert sorted(tailer._gaps) == [2, 3, 4]
    clock.now += GAP_TIMEOUT_SECONDS + 1
    read(database, tailer)
    assert not tailer._gaps


@pytest.mark.servers_only
def test_row_of_a_long_transaction_is_found_at_its_commit(
    database: TestDatabase, clock: FakeClock
) -> None:
    tailer, pruner = Tailer(clock=clock), NotificationPruner(clock=clock)
    put(database, 1)
    read(database, tailer)
    pruned = 0
    with database.engine.begin() as application:
        row = {"notification_id": 2, "recipient_id": ME, "project_id": P, "head": 2}
        application.execute(insert(Notification), row)
        put(database, 4, 5)
        assert read(database, tailer) == [4, 5]
        for _ in range(2):
            clock.now += 3600
            assert read(database, tailer) == []
            pruned += database.run(pruner.run)
        assert pruned == (2 if database.kind == "oceanbase" else 0)  # Its DELETE does not wait.
    clock.now += GAP_TIMEOUT_SECONDS + 1
    assert read(database, tailer) == [2]
    assert pruned + database.run(pruner.run) == 3
    clock.now += GAP_TIMEOUT_SECONDS + 1
    read(database, tailer)
    assert not tailer._gaps


def test_tracked_gaps_are_bounded(database: TestDatabase) -> None:
    tailer = Tailer()
    put(database, 1)
    read(database, tailer)
    put(database, 1_000_000)
    assert read(database, tailer) == [1_000_000]
    assert len(tailer._gaps) <= MAX_GAPS
    put(database, 999_999)
    assert read(database, tailer) == [999_999]


def test_a_repeated_read_loses_nothing(database: TestDatabase) -> None:
    tailer = Tailer()
    put(database, 1)
    read(database, tailer)
    put(database, 2)
    database.run(tailer.read)  # the commit failed, so the position did not advance
    assert read(database, tailer) == [2]


def test_rows_are_read_in_bounded_batches(database: TestDatabase) -> None:
    tailer = Tailer()
    put(database, 1)
    read(database, tailer)
    put(database, *range(2, MAX_ROWS + 12))
    assert len(read(database, tailer)) == MAX_ROWS
    assert len(read(database, tailer)) == 10


def test_restarted_id_sequence_is_followed(database: TestDatabase) -> None:
    tailer = Tailer()
    put(database, 1000)
    read(database, tailer)
    database.run(lambda session: session.execute(delete(Notification)))
    put(database, 3)
    assert read(database, tailer) == []
    put(database, 4)
    assert read(database, tailer) == [4]


def test_unknown_head_stays_none(database: TestDatabase) -> None:
    tailer = Tailer()
    database.run(tailer.read)
    row = {"recipient_id": ME, "project_id": P, "head": None}
    database.run(lambda session: session.execute(insert(Notification), row))
    assert tailer.advance(database.run(tailer.read)) == [InboxSignal(ME, P, None)]


def test_notifications_are_pruned_after_a_minute(database: TestDatabase, clock: FakeClock) -> None:
    pruner = NotificationPruner(clock=clock)
    assert database.run(pruner.run) == 0
    put(database, 1, 2, 3)
    assert database.run(pruner.run) == 0
    clock.now += RETENTION_SECONDS / 2
    put(database, 4)
    assert database.run(pruner.run) == 0
    clock.now += RETENTION_SECONDS / 2
    assert database.run(pruner.run) == 3
    assert database.run(pruner.run) == 0
    clock.now += RETENTION_SECONDS
    put(database, 5)
    assert database.run(pruner.run) == 1


def test_pruning_does_not_reset_a_tailer(database: TestDatabase, clock: FakeClock) -> None:
    pruner, tailer = NotificationPruner(clock=clock), Tailer()
    put(database, 1, 2)
    read(database, tailer)
    tailer.skipped = False
    database.run(pruner.run)
    clock.now += RETENTION_SECONDS
    assert database.run(pruner.run) == 1
    assert read(database, tailer) == []
    assert not tailer.skipped
