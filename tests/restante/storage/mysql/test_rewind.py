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

from restante.errors import DatabaseRewound, OutcomeUnknown, Overloaded
from restante.inbox import publish
from restante.notifications.registry import record_heartbeat
from restante.operations import incarnation
from restante.storage.clock import database_now
from restante.storage.ids import new_id, new_ids
from restante.storage.mysql import rewind
from restante.storage.mysql.rewind import RewindDetector, SharedMark
from restante.storage.tables import stats
from restante.storage.tables.inbox import inbox
from restante.storage.tables.stats import commit_mark
from restante.storage.transaction import Database
from testkit.factories import Mailbox, make_tenant
from testkit.plans import cost_of_transactions
from tests.support.databases import TestDatabase

pytestmark = pytest.mark.servers_only


@pytest.fixture
def mail(database: TestDatabase) -> Mailbox:
    database.run(incarnation.current)
    return make_tenant(database).agent()


def start_process(mail: Mailbox, shared: SharedMark | None = None) -> Mailbox:
    database = Database(mail.database.engine, context=mail.database.context)
    database.detect_rewinds(RewindDetector(shared))
    return mail.on(database)


def execute(mail: Mailbox, statement: Any) -> Any:
    return mail.run(lambda session: session.connection().execute(statement))


def load_marks(mail: Mailbox) -> list[dict[str, Any]]:
    return [dict(row) for row in execute(mail, select(commit_mark)).mappings()]


@contextmanager
def lost(mail: Mailbox) -> Iterator[None]:
    marks = load_marks(mail)
    yield
    execute(mail, delete(commit_mark))
    if marks:
        execute(mail, insert(commit_mark).values(marks))


COMMITS: dict[str, Callable[[Mailbox, Any], object]] = {
    "publish": lambda mail, _: mail.publish(),
    "claim": lambda mail, _: mail.take_one(),
    "ack": lambda mail, event: mail.ack(event),
    "other statement": lambda mail, _: mail.set_limits(paused=True),
    "ORM session": lambda mail, _: mail.database.run(
        lambda session: session.execute(update(inbox).values(head=9)),
        open_session=lambda info: Session(mail.database.engine, info=info),
    ),
}


@pytest.mark.parametrize("kind", COMMITS)
def test_one_lost_commit_stops_all_processes_until_a_new_incarnation(
    mail: Mailbox, kind: str
) -> None:
    writer, other = start_process(mail), start_process(mail)
    writer.publish_many([writer.publication()] * 2)
    event = writer.take_one()
    with lost(mail):
        COMMITS[kind](writer, event)
    head = mail.inbox_row().head
    for process in (writer, other, start_process(mail)):
        with pytest.raises(DatabaseRewound):
            process.publish()
    assert mail.inbox_row().head == head
    mail.run(incarnation.begin)
    for process in (writer, other):
        process.publish()


def test_commits_of_other_processes_do_not_hide_a_loss(mail: Mailbox) -> None:
    writer = start_process(mail)
    with lost(mail):
        writer.publish()
    mail.database.engine.dispose()  # The other process has its own connections.
    for _ in range(3):
        start_process(mail).publish()
    with pytest.raises(DatabaseRewound):
        writer.run(database_now)


def test_check_includes_commits_made_while_waiting_for_a_connection(mail: Mailbox) -> None:
    process = start_process(mail)

    def lose_commit(*_: Any) -> None:
        with lost(mail):
            process.publish()

    listen(mail.database.engine, "engine_connect", lose_commit, once=True)
    with pytest.raises(DatabaseRewound):
        process.run(database_now)


def test_replacement_worker_notices_the_loss(mail: Mailbox) -> None:
    shared = SharedMark()
    with lost(mail):
        start_process(mail, shared).publish()
    with pytest.raises(DatabaseRewound):
        start_process(mail, shared).run(database_now)


def test_return_to_an_earlier_incarnation_is_a_loss(mail: Mailbox) -> None:
    before = execute(mail, select(stats.incarnation)).mappings().one()
    mail.run(incarnation.begin)
    process = start_process(mail)
    process.run(database_now)
    execute(mail, update(stats.incarnation).values(dict(before)))
    with pytest.raises(DatabaseRewound):
        process.run(database_now)


def test_new_incarnation_is_later_even_if_the_clock_is_behind(mail: Mailbox) -> None:
    before = mail.run(incarnation.current)
    mail.database.clock_offset = -timedelta(hours=1)
    assert before.is_before(mail.run(incarnation.begin))


def test_reads_rollbacks_and_bookkeeping_leave_no_mark(mail: Mailbox) -> None:
    process = start_process(mail)

    def write_and_fail(session: Session) -> None:
        session.connection().execute(update(inbox).values(head=9))
        raise ZeroDivisionError

    for _ in range(mail.database.engine.pool.checkedin()):
        with pytest.raises(ZeroDivisionError):
            process.run(write_and_fail)
    process.page()
    assert process.take() == []
    execute(process, update(inbox).where(inbox.c.head < 0).values(head=0))
    process.run(lambda session: record_heartbeat(session, new_id()))
    assert load_marks(mail) == []


@pytest.mark.parametrize("commits", [True, False])
def test_commit_with_unknown_outcome_raises_no_alarm(mail: Mailbox, *, commits: bool) -> None:
    process = start_process(mail)

    def write(session: Session) -> None:
        driver: Any = session.connection().connection.dbapi_connection
        commit = driver.commit

        def lose_connection() -> None:
            if commits:
                commit()
            raise pymysql.OperationalError(2013, "Lost connection")

        driver.commit = lose_connection
        session.connection().execute(update(inbox).values(head=9))

    with pytest.raises(OutcomeUnknown):
        process.run(write)
    process.publish()


def test_unconfirmed_commit_that_a_crash_undoes_raises_no_alarm(mail: Mailbox) -> None:
    reader = start_process(mail)
    with lost(mail):
        start_process(mail).publish()
        reader.run(database_now)
    with pytest.raises(Overloaded) as refusal:
        reader.run(database_now)
    assert refusal.type is Overloaded
    reader.publish()


def test_pruned_mark_raises_no_alarm(mail: Mailbox, monkeypatch: pytest.MonkeyPatch) -> None:
    process = start_process(mail)
    with lost(mail):
        process.publish()
    monkeypatch.setattr(rewind, "MAX_MARK_AGE", timedelta(0))
    with pytest.raises(Overloaded) as refusal:
        process.run(database_now)
    assert refusal.type is Overloaded
    process.publish()


def test_process_remembers_a_bounded_number_of_marks(mail: Mailbox) -> None:
    detector = RewindDetector()
    mail.database.detect_rewinds(detector)
    for _ in range(5):
        mail.publish()
        mail.page()
    assert len(detector.start_check().known.marks) == 2


def test_check_reads_few_rows_among_many_marks(mail: Mailbox) -> None:
    old = {"commit_number": 1, "marked_at": mail.run(database_now)}
    execute(
        mail, insert(commit_mark).values([old | {"connection_id": key} for key in new_ids(500)])
    )
    detector = RewindDetector()
    mail.database.detect_rewinds(detector)
    mail.publish()
    check = text(detector.start_check().sql)
    assert cost_of_transactions(lambda: execute(mail, check)).rows < 20


@pytest.mark.parametrize("commits", [True, False])
def test_application_reports_its_lost_commit_and_keeps_working(
    database: TestDatabase, mail: Mailbox, *, commits: bool
) -> None:
    engine = create_engine(database.url, connect_args={"ssl_disabled": True})
    with lost(mail), Session(engine) as session:
        publish(session, mail.tenant.service, [mail.publication()])
        session.connection().exec_driver_sql("SET @writes_the_events = 1")
        if commits:
            session.commit()
    engine.dispose()
    with Session(engine) as session:
        publish(session, mail.tenant.service, [mail.publication()])
        session.commit()
    engine.dispose()
    assert (mail.run(incarnation.rewound_at) is not None) == commits


def test_application_that_commits_after_an_unnoticed_rollback_raises_no_alarm(
    database: TestDatabase, mail: Mailbox
) -> None:
    engine = create_engine(database.url, connect_args={"ssl_disabled": True})
    with Session(engine) as session:
        publish(session, mail.tenant.service, [mail.publication()])
        session.connection().exec_driver_sql("SET @writes_the_events = 1")
        # This stands for a deadlock whose error the application ignores.
        session.connection().exec_driver_sql("ROLLBACK AND CHAIN")
        session.commit()
    engine.dispose()
    engine.connect().close()
    engine.dispose()
    assert mail.run(incarnation.rewound_at) is None


def lose_deadlock(connection: Connection, locked_inbox_id: bytes) -> None:
    """Make a connection that has locked an inbox the victim of a real deadlock."""
    keys = new_ids(200)  # The server rolls back the transaction that has changed fewer rows.
    marks = [{"connection_id": key, "commit_number": 1} for key in keys]
    lock_inbox = select(inbox).where(inbox.c.recipient_id == locked_inbox_id).with_for_update()
    with connection.engine.connect() as winner, ThreadPoolExecutor(1) as pool:
        winner.execute(insert(commit_mark).values(marked_at=text("NOW()")), marks)
        waiting = pool.submit(winner.execute, lock_inbox)
        with pytest.raises(OperationalError, match="1213"):
            connection.execute(delete(commit_mark).where(commit_mark.c.connection_id == keys[0]))
        waiting.result()


@pytest.mark.parametrize("commits_through", ["connection", "driver"])
def test_deadlock_after_the_commit_of_an_inner_session_raises_no_alarm(
    database: TestDatabase, mail: Mailbox, commits_through: str
) -> None:
    engine = create_engine(database.url, connect_args={"ssl_disabled": True})
    with engine.begin() as connection, Session(bind=connection) as session:
        publish(session, mail.tenant.service, [mail.publication()])
        session.commit()  # The connection's transaction stays open.
        lose_deadlock(connection, mail.id)
        if commits_through == "driver":
            connection.connection.commit()
    engine.dispose()
    engine.connect().close()
    engine.dispose()
    assert mail.run(incarnation.rewound_at) is None
    assert mail.inbox_row().head == 0


def test_application_reports_a_lost_commit_that_outlived_its_session(
    database: TestDatabase, mail: Mailbox
) -> None:
    engine = create_engine(database.url, connect_args={"ssl_disabled": True})
    with lost(mail), engine.begin() as connection, Session(bind=connection) as session:
        publish(session, mail.tenant.service, [mail.publication()])
        session.commit()
    engine.dispose()
    engine.connect().close()
    engine.dispose()
    assert mail.run(incarnation.rewound_at) is not None
