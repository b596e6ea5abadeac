"""List and count the events of one inbox, by status and in sequence order."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cache
from operator import attrgetter
from typing import Any, NamedTuple, cast

import orjson
from sqlalchemy import (
    ColumnElement,
    Integer,
    SQLColumnExpression,
    bindparam,
    case,
    func,
    select,
    union_all,
)
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.ids import Prefix, encode_id
from restante.inbox.events import indexes
from restante.inbox.events.lookup import StoredRow, stored_columns
from restante.inbox.events.rows import INBOX_TABLES, join_content, select_by_event_id, select_by_pk
from restante.inbox.leasing.live_claims import claimed_by
from restante.inbox.reading.event_counts import iter_ranks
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
from restante.models.inbox import Inbox, InboxEvent, LeaseEntry, QueueEntry, ScheduledEvent
from restante.models.types import AnySelect
from restante.permissions.roles import Permission
from restante.reporting.events.event_timing import EventTiming, load_timings
from restante.reporting.inboxes.overviews import INBOX_COUNT_CAP
from restante.storage import pagination, search_steps
from restante.storage.clock import database_now
from restante.storage.keyset import is_after
from restante.storage.loading import select_count
from restante.storage.remembered import remembered
from restante.storage.repeated_select import RepeatedSelect
from restante.storage.search_steps import Position, Resume, Scan, SearchPage

_NUMBER = InboxEvent.sequence_number
_QUEUED = select(QueueEntry.sequence_number).with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")


class Count(NamedTuple):
    """A number of events. If it is not exact, there may be more."""

    number: int
    is_exact: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedEvent:
    """An event in a list. A scheduled event has no sequence number. Times are in UTC.

    Attributes:
        forgiven_attempts: The failed attempts that no longer count, because of a step or an answer.
        created_at: The timestamp in the envelope, as text.
        retry_at: The end of the retry delay, if the event is waiting for it.
    """

    key: Position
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
    forgiven_attempts: int
    max_attempts: int
    generation: int
    consumer: str | None
    cancel_requested: bool
    claimed_at: datetime | None
    claim_expires_at: datetime | None
    created_at: str
    available_at: datetime
    finished_at: datetime | None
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
    resume: Resume | None = None,
    newest_first: bool = True,
    only_delayed: bool = False,
) -> SearchPage[ListedEvent]:
    """Return a page of an inbox's events.

    Events that have no sequence number yet count as the newest, in the order of their due time.

    `agent` is an agent that the caller has already loaded for this tenant. `status` is the status
    to list, or None for all unfinished events. `only_delayed` narrows the pending events to those
    that wait for a retry. No index lists the completed events, so they are searched in steps (see
    `search_steps.search_page`).

    Raises:
        PageTokenInvalid: The token does not belong to this list.
    """
    admin.require(Permission.EVENTS_READ)
    list_key = ("inbox", agent.public_id, status or "", str(newest_first))
    page = _Range(agent.id, newest_first, limit + 1)
    if status is Status.COMPLETED:
        scan = _build_completed_scan(list_key, page)
        matches = search_steps.search_page(session, scan, limit=limit, token=token, resume=resume)
        return matches.load(lambda keys: _load_matches(session, page, keys))
    after = pagination.decode(session, list_key, token)
    statuses: set[Status] = set(Status) - FINAL_STATUSES if status is None else {status}
    states = [state for state, shown in STATUS_BY_STATE.items() if shown in statuses]
    if only_delayed:
        states = [State.DELAYED]
    numbered: list[ListedRow] = []
    unnumbered: list[ListedRow] = []
    if not isinstance(after, list) or newest_first:
        part = page._replace(after=after if isinstance(after, int) else None)
        numbered = _load_events(session, part, _list_numbers(session, states, part))
    if not isinstance(after, int) or not newest_first:
        part = page._replace(after=after if isinstance(after, list) else None)
        unnumbered = _load_unnumbered(session, statuses, part)
    rows = [*unnumbered, *numbered] if newest_first else [*numbered, *unnumbered]
    found = pagination.paginate(session, list_key, rows, limit, _get_position)
    return SearchPage(build_events(session, found.items), found.next_token)


def _build_completed_scan(list_key: tuple[str, ...], page: _Range) -> Scan:
    columns = (InboxEvent.available_at, InboxEvent.event_id, _NUMBER)
    return Scan(
        list_key=(*list_key, "search"),
        rows=select_by_pk(*columns).filter_by(recipient_id=page.recipient_id),
        rows_by_id=select_by_event_id(*columns),
        conditions=[InboxEvent.state == State.COMPLETED],
        order=("extra",),
        descending=page.descending,
    )


def _load_matches(session: Session, page: _Range, keys: Sequence[Position]) -> list[ListedEvent]:
    numbers = [cast("int", key.extra) for key in keys]
    return build_events(session, _load_events(session, page, numbers))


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
        if (event := _build_event(row, now)).status is Status.CLAIMED
        and (not generations or generations[row.event_id] == row.claim_generation)
        and consumer in (None, row.consumer)
    ]


def count_finished(session: Session, agent: Client) -> dict[Status, Count]:
    """Count an inbox's finished events that are not archived yet, by status, up to a limit."""
    values = {"recipient": agent.id, "projects": _list_project_ids(session, agent.id)}
    found = session.execute(_FINISHED, values | {"most": INBOX_COUNT_CAP + 1})
    examined, completed, cancelled, unscheduled, expired = found.one()
    return {
        Status.COMPLETED: Count(min(completed, INBOX_COUNT_CAP), examined <= INBOX_COUNT_CAP),
        Status.CANCELLED: _cap(cancelled + unscheduled),
        Status.EXPIRED: _cap(expired),
    }


def _cap(number: int) -> Count:
    return Count(min(number, INBOX_COUNT_CAP), is_exact=number <= INBOX_COUNT_CAP)


@remembered
def _list_project_ids(session: Session, recipient_id: bytes) -> Sequence[bytes]:
    return session.scalars(_PROJECT_IDS, {"recipient": recipient_id}).all()


def _list_numbers(session: Session, states: Sequence[State], page: _Range) -> Sequence[int]:
    """Return the sequence numbers of the next events in these states."""
    numbers: set[int] = set()
    if State.CLAIMED in states:
        claimed = select(LeaseEntry.sequence_number).filter_by(recipient_id=page.recipient_id)
        numbers.update(session.scalars(_select_next(claimed, states, page)))
    if queued_states := [state for state in states if state is not State.CLAIMED]:
        numbers.update(_list_queued_numbers(session, queued_states, page))
    return sorted(numbers, reverse=page.descending)[: page.limit]


def _list_queued_numbers(session: Session, states: Sequence[State], page: _Range) -> Sequence[int]:
    """Return sequence numbers of queue entries in these states, among them all those of the page."""
    project_ids = _list_project_ids(session, page.recipient_id)
    counts, entries = _build_queue_queries(*states)
    most = search_steps.SCAN_LIMIT
    values = {"recipient": page.recipient_id, "projects": project_ids}
    limited = values | {"most": most + 1}
    if all(session.execute(count, limited).scalar_one() <= most for count in counts):
        return session.scalars(_select_next(entries, states, page), values).all()
    # Sorting so many entries would take long. Those of one priority are already in order.
    groups = [
        {"project": project_id, "state_is": state.value, "rank_is": rank}
        for project_id in project_ids
        for state in states
        for rank, _ in iter_ranks(session, page.recipient_id, project_id, state)
    ]
    group = _QUEUED.filter_by(
        recipient_id=page.recipient_id,
        project_id=bindparam("project"),
        state=bindparam("state_is"),
        rank=bindparam("rank_is"),
    )
    found = RepeatedSelect(_select_next(group, states, page)).rows_for_each(session, groups)
    return [row.sequence_number for rows in found for row in rows]


@cache
def _build_queue_queries(*states: State) -> tuple[Sequence[AnySelect], AnySelect]:
    """Select the number of an inbox's queue entries in each state, and their sequence numbers."""
    parts = [_select_queued(state) for state in states]
    counts = [select_count(part.limit(_MOST)) for part in parts]
    return counts, select(union_all(*parts).subquery())


def _select_queued(state: State) -> AnySelect:
    # With a join in place of the list of projects, the database would read the entries of all states.
    in_state = _QUEUED.filter_by(recipient_id=_RECIPIENT, state=state)
    return in_state.where(QueueEntry.project_id.in_(bindparam("projects", expanding=True)))


def _count(query: AnySelect) -> ColumnElement[int]:
    return select_count(query.limit(_MOST)).scalar_subquery()


def _select_next(query: AnySelect, states: Sequence[State], page: _Range) -> AnySelect:
    """Restrict a query of sequence numbers to those of the page."""
    number = query.selected_columns.sequence_number
    if states == [State.DELAYED]:  # Leave out the events that wait for an answer.
        ended_by = select_by_pk(InboxEvent.claim_ended_by)
        ended_by = ended_by.filter_by(recipient_id=page.recipient_id, sequence_number=number)
        query = query.where(ended_by.scalar_subquery() != ClaimEnd.ASKED)
    if page.after is not None:
        query = query.where(page.follows(number, page.after))
    return page.read(query, number)


def _load_events(session: Session, page: _Range, numbers: Sequence[int]) -> list[ListedRow]:
    if not numbers:
        return []
    found = session.execute(_EVENTS, {"recipient": page.recipient_id, "numbers": numbers})
    rows = [ListedRow(*row) for row in found]
    return sorted(rows, key=attrgetter("sequence_number"), reverse=page.descending)[: page.limit]


def _load_unnumbered(session: Session, statuses: set[Status], page: _Range) -> list[ListedRow]:
    """Load scheduled events, or those that were cancelled while they were scheduled."""
    due_at, event_id, query = ScheduledEvent.due_at, ScheduledEvent.event_id, _UNNUMBERED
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
    return [ListedRow(*row) for row in session.execute(query, {"recipient": page.recipient_id})]


def build_events(session: Session, rows: Sequence[ListedRow]) -> list[ListedEvent]:
    """Return events as a list shows them now, with their durations."""
    now = database_now(session)
    timings = load_timings(session, rows, now)
    return [_build_event(row, now, timings.get(row.event_id)) for row in rows]


def _build_event(row: ListedRow, now: datetime, timing: EventTiming | None = None) -> ListedEvent:
    envelope = orjson.loads(row.envelope)
    state = effective_state(row, now)
    is_claimed = state is State.CLAIMED
    key = Position(row.available_at, row.event_id, row.sequence_number or None)
    return ListedEvent(
        key=key,
        event_id=encode_id(Prefix.EVENT, row.event_id),
        recipient_id=encode_id(Prefix.AGENT, row.recipient_id),
        sequence_number=row.sequence_number or None,
        status=STATUS_BY_STATE[state],
        type=row.type,
        project=envelope["project"],
        sender=row.sender,
        ordering_key=envelope["ordering_key"],
        correlation_id=envelope["correlation_id"],
        attempts=row.attempts,
        forgiven_attempts=row.forgiven_attempts,
        max_attempts=row.attempt_limit,
        generation=row.claim_generation,
        consumer=row.consumer if is_claimed else None,
        cancel_requested=is_claimed and bool(row.cancel_requested),
        claimed_at=row.claimed_at if is_claimed else None,
        claim_expires_at=row.claim_expires_at if is_claimed else None,
        created_at=envelope["created_at"],
        available_at=row.available_at,
        finished_at=row.finished_at,
        retry_at=row.not_before if state is State.DELAYED and not awaits_answer(row) else None,
        expires_at=row.expires_at,
        timing=timing,
    )


_RECIPIENT = bindparam("recipient", type_=Inbox.recipient_id.type)
_MOST = bindparam("most", type_=Integer())
_PROJECT_IDS = (
    select(Project.project_id)
    .join(Inbox, Inbox.tenant_id == Project.tenant_id)
    .where(Inbox.recipient_id == _RECIPIENT)
)
_EVENTS = join_content(select_by_pk(*INBOX_COLUMNS)).where(
    InboxEvent.recipient_id == _RECIPIENT, _NUMBER.in_(bindparam("numbers", expanding=True))
)
_UNNUMBERED = (
    select(*SCHEDULED_COLUMNS)
    .where(ScheduledEvent.recipient_id == _RECIPIENT)
    .with_hint(ScheduledEvent, indexes.SCHEDULED_INDEX_HINT, "mysql")
)
# No index lists the completed events, so they are counted among the inbox's oldest events.
_OLDEST = select_by_pk(InboxEvent.state).filter_by(recipient_id=_RECIPIENT).order_by(_NUMBER)
_OLDEST_STATE = _OLDEST.limit(_MOST).subquery().c.state
_FINISHED = select(
    func.count(),
    func.count(case((_OLDEST_STATE == State.COMPLETED, 1))),
    _count(_select_queued(State.CANCELLED)),
    _count(select(ScheduledEvent.event_id).filter_by(recipient_id=_RECIPIENT, due_at=None)),
    _count(_select_queued(State.EXPIRED)),
)
