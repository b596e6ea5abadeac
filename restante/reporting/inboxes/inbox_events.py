"""List and count the events of one inbox, by status and in sequence order."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple

import orjson
from sqlalchemy import ColumnElement, SQLColumnExpression, select, union_all
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.ids import Prefix, encode_id
from restante.inbox.events import indexes
from restante.inbox.events.lookup import StoredRow, stored_columns
from restante.inbox.events.rows import INBOX_TABLES, join_content, select_by_pk
from restante.inbox.leasing.live_claims import claimed_by
from restante.lifecycle import (
    FINAL_STATUSES,
    STATUS_BY_STATE,
    ClaimEnd,
    State,
    Status,
    awaits_answer,
    effective_state,
)
from restante.models.accounts import Client, Project
from restante.models.inbox import (
    Inbox,
    InboxEvent,
    LeaseEntry,
    QueueEntry,
    ScheduledEvent,
)
from restante.models.types import AnySelect
from restante.permissions.roles import Permission
from restante.reporting.events.event_conditions import EventKey
from restante.reporting.events.event_timing import EventTiming, load_timings
from restante.reporting.inboxes.overviews import INBOX_COUNT_CAP
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.keyset import is_after
from restante.storage.loading import count_rows

_NUMBER = InboxEvent.sequence_number


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedEvent:
    """An event in a list. A scheduled event has no sequence number. Times are in UTC.

    Attributes:
        retry_at: The end of the retry delay, if the event is waiting for it.
    """

    key: EventKey
    event_id: str
    recipient_id: str
    sequence_number: int | None
    status: Status
    type: str
    project: str
    sender: str
    ordering_key: str | None
    correlation_id: str | None
    attempts: int
    max_attempts: int
    generation: int
    consumer: str | None
    cancel_requested: bool
    claimed_at: datetime | None
    claim_expires_at: datetime | None
    available_at: datetime
    retry_at: datetime | None
    expires_at: datetime | None
    timing: EventTiming | None


@dataclass(slots=True, eq=False)
class ListedRow(StoredRow):
    """An event with the columns by which lists are filtered."""

    type: str
    sender: str


INBOX_COLUMNS = stored_columns(ListedRow, *INBOX_TABLES)
SCHEDULED_COLUMNS = stored_columns(ListedRow, ScheduledEvent.__table__)


class _Range(NamedTuple):
    """The part of an inbox to read. `after` is the position of the previous page's last event.

    A position is a sequence number. For an event that has none, it is a list of its due time (None
    if it was cancelled) and its id.
    """

    recipient_id: bytes
    descending: bool
    limit: int
    after: Any = None

    def follows(self, column: SQLColumnExpression[Any], value: Any) -> ColumnElement[bool]:
        is_next: ColumnElement[bool] = column < value if self.descending else column > value
        return is_next

    def read(self, query: AnySelect, *columns: SQLColumnExpression[Any]) -> AnySelect:
        order = [column.desc() if self.descending else column for column in columns]
        return query.order_by(*order).limit(self.limit)


def list_events(
    session: Session,
    admin: AdminCaller,
    agent: Client,
    status: Status | None,
    *,
    limit: int,
    token: str | None = None,
    newest_first: bool = True,
    only_delayed: bool = False,
) -> pagination.Page[ListedEvent]:
    """Return a page of an inbox's events.

    Events that have no sequence number yet count as the newest, in the order of their due time.

    `agent` is an agent that the caller has already loaded for this tenant. `status` is the status
    to list, or None for all unfinished events. `only_delayed` narrows the pending events to those
    that wait for a retry.

    Raises:
        PageTokenInvalid: The token does not belong to this list.
    """
    admin.require(Permission.EVENTS_READ)
    list_key = ("inbox", agent.public_id, status or "", str(newest_first))
    after = pagination.decode(session, list_key, token)
    statuses = set(Status) - FINAL_STATUSES if status is None else {status}
    states = [state for state, shown in STATUS_BY_STATE.items() if shown in statuses]
    if only_delayed:
        states = [State.DELAYED]
    page = _Range(agent.id, newest_first, limit + 1)
    numbered: list[ListedRow] = []
    unnumbered: list[ListedRow] = []
    if not isinstance(after, list) or newest_first:
        part = page._replace(after=after if isinstance(after, int) else None)
        numbered = _load_events(session, part, _list_numbers(session, states, part))
    if not isinstance(after, int) or not newest_first:
        part = page._replace(after=after if isinstance(after, list) else None)
        unnumbered = _load_unnumbered(session, statuses, part)
    rows = [*unnumbered, *numbered] if newest_first else [*numbered, *unnumbered]
    now = database_now(session)
    found = pagination.paginate(session, list_key, rows, limit, _get_position)
    timings = load_timings(session, found.items, now)
    return found.map(lambda row: build_event(row, now, timings.get(row.event_id)))


def _get_position(row: ListedRow) -> Any:
    return row.sequence_number or [row.due_at, row.event_id]


def list_leases(
    session: Session,
    admin: AdminCaller,
    agent: Client,
    *,
    limit: int,
    consumer: str | None = None,
    generations: Mapping[bytes, int] | None = None,
) -> list[ListedEvent]:
    """Return an agent's events that have a live lease, oldest first.

    `consumer` selects the leases of one consumer, and "" those of unnamed consumers.
    `generations` selects claims by event id and claim generation.
    """
    admin.require(Permission.EVENTS_READ)
    now = database_now(session)
    query = indexes.select_events(
        LeaseEntry.__table__,
        _NUMBER,
        InboxEvent.event_id,
        InboxEvent.claim_generation,
    ).where(LeaseEntry.recipient_id == agent.id, LeaseEntry.due_at > now)
    if consumer is not None:
        query = query.where(claimed_by(consumer))
    if generations:
        query = query.where(InboxEvent.event_id.in_(list(generations)))
    found = session.execute(query.order_by(_NUMBER).limit(limit))
    numbers = [row.sequence_number for row in found]
    rows = _load_events(session, _Range(agent.id, descending=False, limit=limit), numbers)
    return [
        event
        for row in rows
        if (event := build_event(row, now)).status is Status.CLAIMED
        and (not generations or generations[row.event_id] == row.claim_generation)
        and consumer in (None, row.consumer)
    ]


def count_finished(session: Session, agent: Client) -> dict[Status, int]:
    """Count an inbox's finished events that are not archived yet, by status.

    A count above `INBOX_COUNT_CAP` means that there may be more.
    """
    counts = {
        STATUS_BY_STATE[state]: _count(session, _select_numbers(session, agent.id, state))
        for state in (State.COMPLETED, State.CANCELLED, State.EXPIRED)
    }
    unscheduled = select(ScheduledEvent.event_id).filter_by(recipient_id=agent.id, due_at=None)
    counts[Status.CANCELLED] += _count(session, unscheduled)
    return counts


def _count(session: Session, query: AnySelect) -> int:
    return count_rows(session, query.limit(INBOX_COUNT_CAP + 1))


def _select_numbers(session: Session, recipient_id: bytes, *states: State) -> AnySelect:
    """Select the sequence numbers of an inbox's completed events, or of those in other states."""
    if states == (State.COMPLETED,):
        return select_by_pk(_NUMBER).filter_by(recipient_id=recipient_id, state=State.COMPLETED)
    projects = select(Project.project_id).join(Inbox, Inbox.tenant_id == Project.tenant_id)
    # With a join in place of this list, the database would read the entries of all states.
    project_ids = session.scalars(projects.where(Inbox.recipient_id == recipient_id)).all()
    entry = QueueEntry
    queued = (
        select(entry.sequence_number)
        .with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")
        .where(entry.recipient_id == recipient_id, entry.project_id.in_(project_ids))
    )
    claimed = select(LeaseEntry.sequence_number).filter_by(recipient_id=recipient_id)
    parts = (
        claimed if state is State.CLAIMED else queued.filter_by(state=state) for state in states
    )
    return select(union_all(*parts).subquery())


def _list_numbers(session: Session, states: Sequence[State], page: _Range) -> Sequence[int]:
    """Return the sequence numbers of the next events in these states."""
    query = _select_numbers(session, page.recipient_id, *states)
    number = query.selected_columns.sequence_number
    if states == [State.DELAYED]:  # Leave out the events that wait for an answer.
        ended_by = select_by_pk(InboxEvent.claim_ended_by)
        ended_by = ended_by.filter_by(recipient_id=page.recipient_id, sequence_number=number)
        query = query.where(ended_by.scalar_subquery() != ClaimEnd.ASKED)
    if page.after is not None:
        query = query.where(page.follows(number, page.after))
    return session.scalars(page.read(query, number)).all()


def _load_events(session: Session, page: _Range, numbers: Sequence[int]) -> list[ListedRow]:
    if not numbers:
        return []
    query = join_content(select_by_pk(*INBOX_COLUMNS)).where(
        InboxEvent.recipient_id == page.recipient_id, _NUMBER.in_(numbers)
    )
    return [ListedRow(*row) for row in session.execute(page.read(query, _NUMBER))]


def _load_unnumbered(session: Session, statuses: set[Status], page: _Range) -> list[ListedRow]:
    """Load scheduled events, or those that were cancelled while they were scheduled."""
    due_at, event_id = ScheduledEvent.due_at, ScheduledEvent.event_id
    query = select(*SCHEDULED_COLUMNS).where(ScheduledEvent.recipient_id == page.recipient_id)
    if Status.SCHEDULED in statuses:
        query = page.read(query.where(due_at.is_not(None)), due_at, event_id)
    elif Status.CANCELLED in statuses:
        query = page.read(query.where(due_at.is_(None)), event_id)
    else:
        return []
    if page.after is not None:
        at, last_id = page.after[0], bytes.fromhex(page.after[1])
        if at is None:
            query = query.where(page.follows(event_id, last_id))
        else:
            previous = datetime.fromisoformat(at), last_id
            query = query.where(is_after((due_at, event_id), previous, descending=page.descending))
    return [ListedRow(*row) for row in session.execute(query)]


def build_event(row: ListedRow, now: datetime, timing: EventTiming | None = None) -> ListedEvent:
    """Return an event as a list shows it at `now`."""
    envelope = orjson.loads(row.envelope)
    state = effective_state(row, now)
    is_claimed = state is State.CLAIMED
    key = EventKey(row.available_at, row.event_id, row.sequence_number or None)
    return ListedEvent(
        key=key,
        event_id=encode_id(Prefix.EVENT, row.event_id),
        recipient_id=encode_id(Prefix.AGENT, row.recipient_id),
        sequence_number=key.sequence_number,
        status=STATUS_BY_STATE[state],
        type=row.type,
        project=envelope["project"],
        sender=row.sender,
        ordering_key=envelope["ordering_key"],
        correlation_id=envelope["correlation_id"],
        attempts=row.attempts,
        max_attempts=row.max_attempts,
        generation=row.claim_generation,
        consumer=row.consumer if is_claimed else None,
        cancel_requested=is_claimed and bool(row.cancel_requested),
        claimed_at=row.claimed_at if is_claimed else None,
        claim_expires_at=row.claim_expires_at if is_claimed else None,
        available_at=row.available_at,
        retry_at=row.not_before if state is State.DELAYED and not awaits_answer(row) else None,
        expires_at=row.expires_at,
        timing=timing,
    )
