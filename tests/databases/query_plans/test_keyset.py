"""A late batch of a loop over a key of several columns examines as few rows as an early one.

In each test, hundreds of rows have the same value in the key's first column.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest
from sqlalchemy import insert
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.audit.listing import list_entries
from restante.bulk import waiting_events
from restante.ids import new_id
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import Status
from restante.models.audit import AuditEntry
from restante.models.inbox import EventContent, InboxEvent, PublicationKey, ScheduledEvent
from restante.models.members import Member, Role
from restante.models.questions import Answer
from restante.operations import copy
from restante.questions.listing import list_answered
from restante.reporting.inboxes.inbox_events import list_events
from restante.reporting.inboxes.overviews import read_inbox
from restante.reporting.search.event_search import list_tenant_events
from restante.storage import search_steps
from restante.storage.clock import database_now
from restante.storage.search_steps import Resume
from restante.storage.transaction import Database
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import cost_of, freeze_statistics
from tests.support.factories import AgentInbox

pytestmark = pytest.mark.all_databases

EVENTS = 2_000
BATCH_SIZE = 50
TABLES = (Answer, AuditEntry, EventContent, InboxEvent, PublicationKey, ScheduledEvent)


@pytest.fixture(autouse=True)
def statistics_of_empty_tables(database: TestDatabase) -> Iterator[None]:
    """Keep outdated statistics, with which MySQL and MariaDB most often choose a bad plan."""
    names = [model.__tablename__ for model in TABLES]
    is_sqlite = database.engine.dialect.name == "sqlite"
    with nullcontext() if is_sqlite else freeze_statistics(database.engine, names):
        yield


def measure_transactions(database: Database, action: Callable[[], object]) -> list[int]:
    """Return the rows that each transaction of `action` examines, or its steps on SQLite."""
    costs: list[int] = []
    run = Database.run

    def run_measured(_: Database, work: Callable[[Session], Any]) -> Any:
        results = []
        with patch.object(Database, "run", run):
            costs.append(measure(database, lambda session: results.append(work(session))))
        return results[-1]

    with patch.object(Database, "run", run_measured):
        action()
    return costs


def measure(database: Database, work: Callable[[Session], object]) -> int:
    """Return the rows that one transaction examines, or its steps on SQLite."""
    if database.engine.dialect.name != "sqlite":
        return cost_of(database, work).rows

    def count_steps(session: Session) -> int:
        driver: Any = session.connection().connection.driver_connection
        steps: list[None] = []
        driver.set_progress_handler(lambda: steps.append(None), 1)
        work(session)
        driver.set_progress_handler(None, 0)
        return len(steps)

    return database.run(count_steps)


def publish_all(inbox: AgentInbox, **fields: Any) -> None:
    for first in range(0, EVENTS, 500):
        inbox.publish_many(
            inbox.publication(idempotency_key=f"key-{number}", **fields)
            for number in range(first, first + 500)
        )


def schedule_all(inbox: AgentInbox) -> AdminCaller:
    """Schedule all events for the same time, and return an operator."""
    publish_all(inbox, available_at=inbox.run(database_now) + timedelta(days=1))
    return AdminCaller(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)


def assert_constant(costs: list[int]) -> None:
    """Compare the last full batch with the second one, which is the first to have a position."""
    assert len(costs) >= EVENTS // BATCH_SIZE
    assert BATCH_SIZE <= costs[-2] <= 1.5 * costs[1], costs


def test_late_batch_of_a_copy(inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("restante.storage.batches.RANGE_ROWS", BATCH_SIZE)
    publish_all(inbox)
    for model in (EventContent, InboxEvent, PublicationKey):
        table = model.__table__
        keys = inbox.run(partial(list_keys, table=table))
        assert len(keys) == EVENTS
        reads = [partial(read_batch, table=table, after=key) for key in keys[::BATCH_SIZE]]
        assert_constant([measure(inbox.database, read) for read in reads])


def list_keys(session: Session, table: Any) -> list[list[Any]]:
    batches = copy._iter_batches(session, table, None)
    return [[row[column.key] for column in table.primary_key] for rows in batches for row in rows]


def read_batch(session: Session, table: Any, after: list[Any]) -> None:
    assert next(copy._iter_batches(session, table, after))


def test_late_step_of_a_search_for_scheduled_events(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waiting_events, "SCAN_SIZE", BATCH_SIZE)
    operator, filters = schedule_all(inbox), EventFilter(status=Status.SCHEDULED)
    found: list[bytes] = []

    def search() -> None:
        found.extend(waiting_events.select_waiting(inbox.database, operator, filters).events)

    assert_constant(measure_transactions(inbox.database, search))
    assert len(set(found)) == len(found) == EVENTS


def test_every_step_of_a_search(inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch) -> None:
    """The limits of a time range must not take the place of the step's own."""
    monkeypatch.setattr(search_steps, "SCAN_LIMIT", BATCH_SIZE)
    operator = AdminCaller(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    filters, now, day = EventFilter(type="missing"), inbox.run(database_now), timedelta(days=1)
    publish_all(inbox)

    def search(filters: EventFilter) -> None:
        read = partial(list_tenant_events, admin=operator, filters=filters, limit=25)
        progress = inbox.database.run(read).progress
        while progress.token and progress.searched_to:
            progress = inbox.database.run(partial(read, resume=Resume(progress.token))).progress

    costs = measure_transactions(inbox.database, partial(search, filters))
    assert_constant(costs)
    in_range = replace(filters, since=now - day, until=now + day)
    assert max(measure_transactions(inbox.database, partial(search, in_range))) <= 1.5 * max(costs)


def assert_pages_are_constant(database: Database, list_page: Callable[..., Any]) -> None:
    """Read all pages of a list of `EVENTS` items, and compare their costs."""
    pages: list[Any] = []

    def read_pages() -> None:
        token = None
        while token or not pages:
            pages.append(database.run(partial(list_page, limit=BATCH_SIZE, token=token)))
            token = pages[-1].next_token

    assert_constant(measure_transactions(database, read_pages))
    assert sum(len(page.items) for page in pages) == EVENTS


@pytest.mark.parametrize("newest_first", [True, False])
def test_late_page_of_scheduled_events(inbox: AgentInbox, *, newest_first: bool) -> None:
    operator = schedule_all(inbox)
    agent = inbox.run(lambda s: read_inbox(s, operator, inbox.agent.public_id)).agent
    scheduled = partial(list_events, admin=operator, agent=agent, status=Status.SCHEDULED)
    assert_pages_are_constant(inbox.database, partial(scheduled, newest_first=newest_first))


def test_late_page_of_answers(inbox: AgentInbox) -> None:
    operator = AdminCaller(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    agent = inbox.run(lambda s: read_inbox(s, operator, inbox.agent.public_id)).agent
    person = Member(member_id=new_id())
    answer = {
        "recipient_id": agent.id,
        "member_id": person.id,
        "email": "operator@example.com",
        "decision": "approved",
        "summary": "Deploy?",
        "answered_at": inbox.run(database_now),
        "reply_hash": bytes(32),
    }
    rows = [answer | {"event_id": new_id()} for _ in range(EVENTS)]
    inbox.run(lambda session: session.execute(insert(Answer), rows))
    assert_pages_are_constant(
        inbox.database, partial(list_answered, person=person, inboxes=[agent])
    )


def test_late_page_of_the_audit_log(database: TestDatabase) -> None:
    chain_id = new_id()
    entry = {
        "chain_id": chain_id,
        "at": database.run(database_now),
        "actor_kind": "member",
        "actor_id": "opr_often",
        "action": "event.redrive",
        "outcome": "done",
        "previous_hash": bytes(32),
        "entry_hash": bytes(32),
    }
    rows = [entry | {"number": number, "entry_id": new_id()} for number in range(1, EVENTS + 1)]
    database.run(lambda session: session.execute(insert(AuditEntry), rows))
    assert_pages_are_constant(database, partial(list_entries, tenant_id=chain_id))
