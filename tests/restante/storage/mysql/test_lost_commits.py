"""Test the detection of lost commits. Putting old marks back stands for a replica that was behind.

The connections stay open, as they do behind a proxy that switches to another server.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

import pymysql
import pytest
from sqlalchemy import Connection, create_engine, delete, insert, select, text, update
from sqlalchemy.event import listen
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import Session

from restante.errors import CommitsLost, OutcomeUnknown, Overloaded
from restante.ids import new_id, new_ids
from restante.inbox import publish
from restante.models.database import CommitMark, DatabaseEpoch
from restante.models.inbox import Inbox
from restante.notifications.registry import record_heartbeat
from restante.operations import epochs
from restante.storage.clock import database_now
from restante.storage.mysql import lost_commits as rewind
from restante.storage.mysql.lost_commits import LostCommitDetector, SharedMark
from restante.storage.transaction import Database
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import cost_of_transactions
from tests.support.factories import AgentInbox, make_tenant

pytestmark = pytest.mark.servers_only


@pytest.fixture
def inbox(database: TestDatabase) -> AgentInbox:
    database.run(epochs.current)
    return make_tenant(database).agent()


def start_process(inbox: AgentInbox, shared: SharedMark | None = None) -> AgentInbox:
    database = Database(inbox.database.engine, context=inbox.database.context)
    database.detect_lost_commits(LostCommitDetector(shared))
    return inbox.on(database)


def execute(inbox: AgentInbox, statement: Any) -> Any:
    return inbox.run(lambda session: session.connection().execute(statement))


def load_marks(inbox: AgentInbox) -> list[dict[str, Any]]:
    return [dict(row) for row in execute(inbox, select(CommitMark.__table__)).mappings()]


@contextmanager
def lost(inbox: AgentInbox) -> Iterator[None]:
    marks = load_marks(inbox)
    yield
    execute(inbox, delete(CommitMark))
    if marks:
        execute(inbox, insert(CommitMark).values(marks))


COMMITS: dict[str, Callable[[AgentInbox, Any], object]] = {
    "publish": lambda inbox, _: inbox.publish(),
    "claim": lambda inbox, _: inbox.take_one(),
    "ack": lambda inbox, event: inbox.ack(event),
    "other statement": lambda inbox, _: inbox.set_limits(paused=True),
    "ORM session": lambda inbox, _: inbox.database.run(
        lambda session: session.execute(update(Inbox).values(head=9)),
    ),
}


@pytest.mark.parametrize("kind", COMMITS)
def test_one_lost_commit_stops_all_processes_until_a_new_epoch(
    inbox: AgentInbox, kind: str
) -> None:
    writer, other = start_process(inbox), start_process(inbox)
    writer.publish_many([writer.publication()] * 2)
    event = writer.take_one()
    with lost(inbox):
        COMMITS[kind](writer, event)
    head = inbox.inbox_row().head
    for process in (writer, other, start_process(inbox)):
        with pytest.raises(CommitsLost):
            process.publish()
    assert inbox.inbox_row().head == head
    inbox.run(epochs.begin)
    for process in (writer, other):
        process.publish()


def test_commits_of_other_processes_do_not_hide_a_loss(inbox: AgentInbox) -> None:
    writer = start_process(inbox)
    with lost(inbox):
        writer.publish()
    inbox.database.engine.dispose()  # The other process has its own connections.
    for _ in range(3):
        start_process(inbox).publish()
    with pytest.raises(CommitsLost):
        writer.run(database_now)


def test_check_includes_commits_made_while_waiting_for_a_connection(inbox: AgentInbox) -> None:
    process = start_process(inbox)

    def lose_commit(*_: Any) -> None:
        with lost(inbox):
            process.publish()

    listen(inbox.database.engine, "engine_connect", lose_commit, once=True)
    with pytest.raises(CommitsLost):
        process.run(database_now)


def test_replacement_worker_notices_the_loss(inbox: AgentInbox) -> None:
    shared = SharedMark()
    with lost(inbox):
        start_process(inbox, shared).publish()
    with pytest.raises(CommitsLost):
        start_process(inbox, shared).run(database_now)


def test_return_to_an_earlier_epoch_is_a_loss(inbox: AgentInbox) -> None:
    before = execute(inbox, select(DatabaseEpoch.__table__)).mappings().one()
    inbox.run(epochs.begin)
    process = start_process(inbox)
    process.run(database_now)
    execute(inbox, update(DatabaseEpoch).values(dict(before)))
    with pytest.raises(CommitsLost):
        process.run(database_now)


def test_new_epoch_is_later_even_if_the_clock_is_behind(inbox: AgentInbox) -> None:
    before = inbox.run(epochs.current)
    inbox.database.clock_offset = -timedelta(hours=1)
    assert before.is_before(inbox.run(epochs.begin))


def test_reads_rollbacks_and_bookkeeping_leave_no_mark(inbox: AgentInbox) -> None:
    process = start_process(inbox)

    def write_and_fail(session: Session) -> None:
        session.connection().execute(update(Inbox).values(head=9))
        raise ZeroDivisionError

    for _ in range(inbox.database.engine.pool.checkedin()):
        with pytest.raises(ZeroDivisionError):
            process.run(write_and_fail)
    process.page()
    assert process.take() == []
    execute(process, update(Inbox).where(Inbox.head < 0).values(head=0))
    process.run(lambda session: record_heartbeat(session, new_id()))
    assert load_marks(inbox) == []


@pytest.mark.parametrize("commits", [True, False])
def test_commit_with_unknown_outcome_raises_no_alarm(inbox: AgentInbox, *, commits: bool) -> None:
    process = start_process(inbox)

    def write(session: Session) -> None:
        driver: Any = session.connection().connection.dbapi_connection
        commit = driver.commit

        def lose_connection() -> None:
            if commits:
                commit()
            raise pymysql.OperationalError(2013, "Lost connection")

        driver.commit = lose_connection
        session.connection().execute(update(Inbox).values(head=9))

    with pytest.raises(OutcomeUnknown):
        process.run(write)
    process.publish()


def test_unconfirmed_commit_that_a_crash_undoes_raises_no_alarm(inbox: AgentInbox) -> None:
    reader = start_process(inbox)
    with lost(inbox):
        start_process(inbox).publish()
        reader.run(database_now)
    with pytest.raises(Overloaded) as refusal:
        reader.run(database_now)
    assert refusal.type is Overloaded
    reader.publish()


def test_pruned_mark_raises_no_alarm(inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch) -> None:
    process = start_process(inbox)
    with lost(inbox):
        process.publish()
    monkeypatch.setattr(rewind, "MAX_MARK_AGE", timedelta(0))
    with pytest.raises(Overloaded) as refusal:
        process.run(database_now)
    assert refusal.type is Overloaded
    process.publish()


def test_process_remembers_a_bounded_number_of_marks(inbox: AgentInbox) -> None:
    detector = LostCommitDetector()
    inbox.database.detect_lost_commits(detector)
    for _ in range(5):
        inbox.publish()
        inbox.page()
    assert len(detector.start_check().known.marks) == 2


def test_check_reads_few_rows_among_many_marks(inbox: AgentInbox) -> None:
    old = {"commit_number": 1, "marked_at": inbox.run(database_now)}
    execute(
        inbox, insert(CommitMark).values([old | {"connection_id": key} for key in new_ids(500)])
    )
    detector = LostCommitDetector()
    inbox.database.detect_lost_commits(detector)
    inbox.publish()
    check = text(detector.start_check().sql)
    assert cost_of_transactions(lambda: execute(inbox, check)).rows < 20


@pytest.mark.parametrize("commits", [True, False])
def test_application_reports_its_lost_commit_and_keeps_working(
    database: TestDatabase, inbox: AgentInbox, *, commits: bool
) -> None:
    engine = create_engine(database.url, connect_args={"ssl_disabled": True})
    with lost(inbox), Session(engine) as session:
        publish(session, inbox.tenant.service, [inbox.publication()])
        if commits:
            session.commit()
    engine.dispose()
    with Session(engine) as session:
        publish(session, inbox.tenant.service, [inbox.publication()])
        session.commit()
    engine.dispose()
    assert (inbox.run(epochs.commits_lost_at) is not None) == commits


@pytest.mark.innodb_only(reason="uses ROLLBACK AND CHAIN")
def test_application_that_commits_after_an_unnoticed_rollback_raises_no_alarm(
    database: TestDatabase, inbox: AgentInbox
) -> None:
    engine = create_engine(database.url, connect_args={"ssl_disabled": True})
    with Session(engine) as session:
        publish(session, inbox.tenant.service, [inbox.publication()])
        # This stands for a deadlock whose error the application ignores.
        session.connection().exec_driver_sql("ROLLBACK AND CHAIN")
        session.commit()
    engine.dispose()
    engine.connect().close()
    engine.dispose()
    assert inbox.run(epochs.commits_lost_at) is None


def lose_deadlock(connection: Connection, locked_inbox_id: bytes) -> None:
    """Make a connection that has locked an inbox the victim of a real deadlock."""
    keys = new_ids(200)  # The server rolls back the transaction that has changed fewer rows.
    marks = [{"connection_id": key, "commit_number": 1} for key in keys]
    lock_inbox = (
        select(Inbox.__table__).where(Inbox.recipient_id == locked_inbox_id).with_for_update()
    )
    with connection.engine.connect() as winner, ThreadPoolExecutor(1) as pool:
        winner.execute(insert(CommitMark).values(marked_at=text("NOW()")), marks)
        waiting = pool.submit(winner.execute, lock_inbox)
        with pytest.raises(OperationalError, match="1213"):
            connection.execute(delete(CommitMark).where(CommitMark.connection_id == keys[0]))
        waiting.result()


@pytest.mark.parametrize("commits_through", ["connection", "driver"])
@pytest.mark.innodb_only(reason="relies on how InnoDB chooses the victim of a deadlock")
def test_deadlock_after_the_commit_of_an_inner_session_raises_no_alarm(
    database: TestDatabase, inbox: AgentInbox, commits_through: str
) -> None:
    engine = create_engine(database.url, connect_args={"ssl_disabled": True})
    with engine.begin() as connection, Session(bind=connection) as session:
        publish(session, inbox.tenant.service, [inbox.publication()])
        session.commit()  # The connection's transaction stays open.
        lose_deadlock(connection, inbox.id)
        if commits_through == "driver":
            connection.connection.commit()
    engine.dispose()
    engine.connect().close()
    engine.dispose()
    assert inbox.run(epochs.commits_lost_at) is None
    assert inbox.inbox_row().head == 0


def test_application_reports_a_lost_commit_that_outlived_its_session(
    database: TestDatabase, inbox: AgentInbox
) -> None:
    engine = create_engine(database.url, connect_args={"ssl_disabled": True})
    with lost(inbox), engine.begin() as connection, Session(bind=connection) as session:
        publish(session, inbox.tenant.service, [inbox.publication()])
        session.commit()
    engine.dispose()
    engine.connect().close()
    engine.dispose()
    assert inbox.run(epochs.commits_lost_at) is not None
