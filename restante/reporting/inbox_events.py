"""List and count the events of one inbox, by status and in sequence order."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple

import orjson
from sqlalchemy import ColumnElement, Select, and_, func, or_, select

from restante.accounts.clients import Client
from restante.accounts.operators import Administrator
from restante.accounts.projects import load_projects
from restante.inbox import indexes
from restante.inbox.leasing.claim_id import claimed_by
from restante.inbox.page_size import CONTENT_COLUMNS, without_columns
from restante.inbox.rows import join_content, select_by_pk
from restante.inbox.stats import iter_ranks
from restante.lifecycle import FINAL_STATUSES, STATUS_BY_STATE, State, Status, effective_state
from restante.permissions.roles import Permission
from restante.reporting.inboxes import InboxOverview
from restante.session import Session
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.loading import count_rows
from restante.storage.numbering import load_numbering
from restante.storage.pagination import Page
from restante.storage.tables.inbox import (
    agent_inbox,
    event_content,
    inbox,
    lease_entry,
    queue_entry,
    scheduled_event,
)

COMPLETED_SCAN_LIMIT = 10_000
"""The maximum number of events scanned for a page of completed events, which have no index."""
FINAL_COUNT_CAP = 1_000
"""The number of entries that a count of finished events reads."""
DELAYED_COUNT_CAP = 1_000
_NUMBER = agent_inbox.c.sequence_number


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxEvent:
    """An event in the list of one inbox. Times are in UTC.

    Attributes:
        key: The ordering key.
        retry_at: The end of the retry delay, if the event is waiting for it.
    """

    event_id: str
    sequence_number: int | None
    status: Status
    type: str
    project: str
    producer: str
    priority: int
    key: str | None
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


class _Range(NamedTuple):
    """The part of an inbox to read. `after` is the position of the previous page's last event.

    A position is a sequence number. For an event that has none, it is a list of its due time (None
    if it was cancelled) and its id.
    """

    recipient_id: bytes
    descending: bool
    limit: int
    after: Any = None

    def follows(self, column: ColumnElement[Any], value: Any) -> ColumnElement[bool]:
        is_next: ColumnElement[bool] = column < value if self.descending else column > value
        return is_next

    def read(self, query: Select[Any], *columns: ColumnElement[Any]) -> Select[Any]:
        order = [column.desc() if self.descending else column for column in columns]
        return query.order_by(*order).limit(self.limit)


def list_events(
    session: Session,
    administrator: Administrator,
    agent: Client,
    status: Status | None,
    *,
    limit: int,
    token: str | None = None,
    newest_first: bool = True,
    only_delayed: bool = False,
) -> Page[InboxEvent]:
    """Return a page of an inbox's events.

    Events that have no sequence number yet count as the newest, in the order of their due time. A
    page of completed events ends after it has examined `COMPLETED_SCAN_LIMIT` events, so it can be
    short or empty and still have a next page.

    `agent` is an agent that the caller has already loaded for this tenant. `status` is the status
    to list, or None for all unfinished events. `only_delayed` narrows the pending events to those
    that wait for a retry.

    Raises:
        PageTokenInvalid: The token does not belong to this list.
    """
    administrator.require(Permission.EVENTS_READ)
    list_key = ("inbox", agent.public_id, status or "", str(newest_first))
    after = pagination.decode(session, list_key, token)
    statuses = set(Status) - FINAL_STATUSES if status is None else {status}
    states = [state for state, shown in STATUS_BY_STATE.items() if shown in statuses]
    if only_delayed:
        states = [State.DELAYED]
    page = _Range(agent.id, newest_first, limit + 1)
    numbered: Sequence[Any] = []
    unnumbered: Sequence[Any] = []
    next_position: Any = None
    if not isinstance(after, list) or newest_first:
        part = page._replace(after=after if isinstance(after, int) else None)
        if status is Status.COMPLETED:
            numbers, next_position = _find_completed(session, part)
        else:
            numbers = _find_by_state(session, administrator.tenant_id, states, part)
        numbered = _load_events(session, part, numbers)
    if not isinstance(after, int) or not newest_first:
        part = page._replace(after=after if isinstance(after, list) else None)
        unnumbered = _load_unnumbered(session, statuses, part)
    rows = [*unnumbered, *numbered] if newest_first else [*numbered, *unnumbered]
    if len(rows) > limit:
        last = rows[limit - 1]
        next_position = getattr(last, "sequence_number", [last.due_at, last.event_id])
    now = database_now(session)
    events = [_build_event(row, now) for row in rows[:limit]]
    if next_position is None:
        return Page(events)
    return Page(events, pagination.encode(session, list_key, next_position))


def list_leases(
    session: Session,
    administrator: Administrator,
    agent: Client,
    *,
    limit: int,
    consumer: str | None = None,
    generations: Mapping[bytes, int] | None = None,
) -> list[InboxEvent]:
    """Return an agent's events that have a live lease, oldest first.

    `consumer` selects the leases of one consumer, and "" those of unnamed consumers.
    `generations` selects claims by event id and claim generation.
    """
    administrator.require(Permission.EVENTS_READ)
    now = database_now(session)
    query = indexes.select_events(
        lease_entry, _NUMBER, agent_inbox.c.event_id, agent_inbox.c.claim_generation
    ).where(lease_entry.c.recipient_id == agent.id, lease_entry.c.due_at > now)
    if consumer is not None:
        query = query.where(claimed_by(consumer))
    if generations:
        query = query.where(agent_inbox.c.event_id.in_(list(generations)))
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


class EventCount(NamedTuple):
    """A number of events. There may be more if `is_partial` is true."""

    events: int
    is_partial: bool


def count_delayed(session: Session, agent: Client) -> EventCount:
    """Count an inbox's events that wait for a retry, up to `DELAYED_COUNT_CAP`."""
    query = indexes.select_in_states(State.DELAYED).where(inbox.c.recipient_id == agent.id)
    count = count_rows(session, query.limit(DELAYED_COUNT_CAP + 1))
    return EventCount(min(count, DELAYED_COUNT_CAP), count > DELAYED_COUNT_CAP)


def count_finished(session: Session, overview: InboxOverview) -> dict[Status, EventCount]:
    """Count an inbox's completed, cancelled and expired events that are not archived yet.

    Completed events have no index, so only FINAL_COUNT_CAP events at each end of the inbox are
    examined for them.
    """
    recipient_id = overview.agent.id
    numbering = load_numbering(session, recipient_id)
    first, last = overview.oldest_cursor + 1, numbering.counter
    if numbering.has_skip_after(max(0, overview.oldest_cursor - 1)):
        # A restore has moved the oldest cursor past events that are still in the inbox.
        oldest = select(func.min(_NUMBER)).where(agent_inbox.c.recipient_id == recipient_id)
        first = session.scalar(oldest) or first
    middle = numbering.advance(first - 1, FINAL_COUNT_CAP)
    tail = max(middle, numbering.rewind(FINAL_COUNT_CAP)) + 1
    completed = select_by_pk(_NUMBER).filter_by(recipient_id=recipient_id, state=State.COMPLETED)
    queries = (
        completed.where(_NUMBER.between(first, middle)),
        completed.where(_NUMBER.between(tail, last)),
        select(scheduled_event.c.event_id).filter_by(recipient_id=recipient_id, due_at=None),
        *(
            indexes.select_in_states(state).where(inbox.c.recipient_id == recipient_id)
            for state in (State.CANCELLED, State.EXPIRED)
        ),
    )
    counts = (
        select(func.count()).select_from(query.limit(FINAL_COUNT_CAP + 1).subquery())
        for query in queries
    )
    row = session.execute(select(*(count.scalar_subquery() for count in counts)))
    early, late, unscheduled, cancelled, expired = row.one()
    unfinished = sum(overview.counts.values()) - overview.counts[Status.SCHEDULED]
    is_all_counted = tail == middle + 1 or (
        early + late + cancelled + expired + unfinished >= numbering.count(after=first - 1)
    )
    return {
        Status.COMPLETED: EventCount(early + late, not is_all_counted),
        **{
            status: EventCount(min(count, FINAL_COUNT_CAP), count > FINAL_COUNT_CAP)
            for status, count in (
                (Status.CANCELLED, unscheduled + cancelled),
                (Status.EXPIRED, expired),
            )
        },
    }


def _find_by_state(
    session: Session, tenant_id: bytes, states: Sequence[State], page: _Range
) -> list[int]:
    """Return the next sequence numbers. Each project, state and priority is one index range."""
    ranges: list[tuple[Any, dict[str, Any]]] = [
        (queue_entry, {"project_id": project.id, "state": state.value, "rank": rank})
        for project in load_projects(session, tenant_id).values()
        for state in states
        if state not in (State.SCHEDULED, State.CLAIMED)
        for rank, _ in iter_ranks(session, page.recipient_id, project.id, state)
    ]
    if State.CLAIMED in states:
        ranges.append((lease_entry, {}))
    numbers: set[int] = set()
    for entries, prefix in ranges:
        number = entries.c.sequence_number
        query = select(number).filter_by(recipient_id=page.recipient_id, **prefix)
        query = query.with_hint(entries, "FORCE INDEX (PRIMARY)", "mysql")
        if page.after is not None:
            query = query.where(page.follows(number, page.after))
        numbers.update(session.scalars(page.read(query, number)))
    return sorted(numbers, reverse=page.descending)[: page.limit]


def _find_completed(session: Session, page: _Range) -> tuple[Sequence[int], int | None]:
    """Scan for completed events. Return them, and the position of the scan if it hit its limit."""
    events = select_by_pk(_NUMBER).filter_by(recipient_id=page.recipient_id)

    def find_next(after: int | None) -> int | None:
        query = events if after is None else events.where(page.follows(_NUMBER, after))
        number: int | None = session.scalar(page.read(query, _NUMBER).limit(1))
        return number

    start = find_next(page.after)
    if start is None:
        return [], None
    end = start + (COMPLETED_SCAN_LIMIT - 1) * (-1 if page.descending else 1)
    completed = events.filter_by(state=State.COMPLETED).where(
        _NUMBER.between(min(start, end), max(start, end))
    )
    numbers = session.scalars(page.read(completed, _NUMBER)).all()
    return numbers, None if find_next(end) is None else end


def _load_events(session: Session, page: _Range, numbers: Sequence[int]) -> Sequence[Any]:
    if not numbers:
        return []
    query = join_content(select_by_pk(agent_inbox, event_content.c.envelope)).where(
        agent_inbox.c.recipient_id == page.recipient_id, _NUMBER.in_(numbers)
    )
    return session.execute(page.read(query, _NUMBER)).all()


def _load_unnumbered(session: Session, statuses: set[Status], page: _Range) -> Sequence[Any]:
    """Load scheduled events, or those that were cancelled while they were scheduled."""
    due_at, event_id = scheduled_event.c.due_at, scheduled_event.c.event_id
    query = without_columns(select(scheduled_event), CONTENT_COLUMNS).where(
        scheduled_event.c.recipient_id == page.recipient_id
    )
    if Status.SCHEDULED in statuses:
        query = page.read(query.where(due_at.is_not(None)), due_at, event_id)
    elif Status.CANCELLED in statuses:
        query = page.read(query.where(due_at.is_(None)), event_id)
    else:
        return []
    if page.after is not None:
        is_next = page.follows(event_id, bytes.fromhex(page.after[1]))
        if page.after[0] is not None:
            at = datetime.fromisoformat(page.after[0])
            is_next = or_(page.follows(due_at, at), and_(due_at == at, is_next))
        query = query.where(is_next)
    return session.execute(query).all()


def _build_event(row: Any, now: datetime) -> InboxEvent:
    """Build an event from a row of `agent_inbox`, or of `scheduled_event` with fewer columns."""
    envelope = orjson.loads(row.envelope)
    state = effective_state(row, now)
    is_claimed = state is State.CLAIMED
    return InboxEvent(
        event_id=encode_id(Prefix.EVENT, row.event_id),
        sequence_number=getattr(row, "sequence_number", None),
        status=STATUS_BY_STATE[state],
        type=row.type,
        project=envelope["project"],
        producer=row.sender,
        priority=-row.rank,
        key=envelope["ordering_key"],
        correlation_id=envelope["correlation_id"],
        attempts=getattr(row, "attempts", 0),
        max_attempts=row.max_attempts,
        generation=getattr(row, "claim_generation", 0),
        consumer=row.consumer if is_claimed else None,
        cancel_requested=is_claimed and bool(row.cancel_requested),
        claimed_at=row.claimed_at if is_claimed else None,
        claim_expires_at=row.claim_expires_at if is_claimed else None,
        available_at=row.available_at,
        retry_at=row.not_before if state is State.DELAYED else None,
        expires_at=row.expires_at,
    )
