"""Summarise inboxes in one query: their cursors, limits, due timers and claimable events.

The query takes no locks. Each project costs one index range, which stops at the cap on the count.
This module also validates cursors, suggests the next poll interval and loads the initial state of a
notification stream.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any, NamedTuple, Protocol

from sqlalchemy import BindParameter, ColumnElement, bindparam, case, func, literal, select
from sqlalchemy.orm import Session

from restante.accounts.throttle import THROTTLE_COLUMNS
from restante.context import context
from restante.errors import CursorGone, NotFound
from restante.ids import Prefix, encode_id
from restante.inbox.events.rows import select_by_pk
from restante.inbox.state import timers
from restante.lifecycle import State
from restante.models.accounts import Client, Throttle
from restante.models.inbox import (
    ArchivedEvent,
    Inbox,
    InboxEvent,
    LeaseEntry,
    QueueEntry,
    ScheduledEvent,
    TimerEntry,
)
from restante.models.types import Number
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import clock_offset, utc_now, utc_now_plus
from restante.storage.delivery_session import get_connection
from restante.storage.mysql.oceanbase import is_oceanbase
from restante.storage.numbering import load_numbering
from restante.storage.statements import CompiledStatement

COUNT_CAP = 100
"""Claimable events are counted up to this number."""


MAX_POLL_MS = 300_000
MIN_IDLE_POLL_MS = 10_000
BUSY_POLL_MS = 1_000
MIN_TIMER_POLL_MS = 100
"""Keeps an agent from spinning while an overdue timer is locked."""
BUSY_WINDOW = timedelta(seconds=10)


class InboxStateRow(NamedTuple):
    """A row of the inbox query. Every row has the `counts` of all projects of all inboxes."""

    recipient_id: bytes
    epoch: bytes
    head: int
    oldest_cursor: int
    changed_at: datetime | None
    paused: bool
    max_in_flight: int | None
    max_claims_per_hour: int | None
    claims_in_hour: int
    claim_hour_ends_at: datetime | None
    in_flight: int | None
    now: datetime
    due_recipient_id: bytes | None
    counts: tuple[int, ...]


class CursorBounds(Protocol):
    """The values that decide whether a cursor is valid in an inbox."""

    @property
    def epoch(self) -> bytes: ...
    @property
    def head(self) -> int: ...
    @property
    def oldest_cursor(self) -> int: ...


class SummaryQuery(NamedTuple):
    """An inbox, the projects whose claimable events to count, and the cap on each count."""

    recipient_id: bytes
    projects: Sequence[CachedProject]
    cap: int = COUNT_CAP
    count_in_flight: bool = False


class InboxSummary(NamedTuple):
    """A snapshot of an inbox. `in_flight` is None unless the query asked for that count."""

    now: datetime
    epoch: bytes
    head: int
    oldest_cursor: int
    changed_at: datetime | None
    paused: bool
    max_in_flight: int
    throttle: Throttle
    in_flight: int | None
    claimable_count: int
    claimable_projects: tuple[CachedProject, ...]
    has_locked_timers: bool = False

    @property
    def throttled_until(self) -> datetime | None:
        """The end of the agent's hour if it has reached `max_claims_per_hour`, or else None."""
        return self.throttle.blocked_until(self.now)

    @property
    def allowance(self) -> int:
        """How many more events the agent's limits let it claim."""
        free = 0 if self.paused else self.max_in_flight - (self.in_flight or 0)
        return self.throttle.cap(free, self.now)

    def claimable(self, taken: int = 0) -> int:
        """Return how many events are claimable after `taken` are claimed, up to `COUNT_CAP`."""
        if self.throttled_until is not None:
            return 0
        return max(0, min(COUNT_CAP, self.claimable_count - taken))


_RECENT_EVENTS = 10
_ACTIVITY = select(
    select_by_pk(func.max(func.coalesce(InboxEvent.finished_at, InboxEvent.claimed_at)))
    .where(
        InboxEvent.recipient_id == bindparam("recipient"),
        InboxEvent.sequence_number > bindparam("after"),
    )
    .scalar_subquery(),
    *(
        select(func.min(column))
        .where(column.table.c.recipient_id == bindparam("recipient"))
        .scalar_subquery()
        for column in timers.TIMER_COLUMNS
    ),
)


def next_poll_ms(
    session: Session, recipient_id: bytes, summary: InboxSummary, *, has_events: bool
) -> int:
    """Return how long an agent should wait before it polls again, with 20% jitter either way.

    The interval is 1 second if events were delivered or are claimable (`has_events`), or if the
    inbox was active in the last 10 seconds. Otherwise it is half the idle time, between 10 seconds
    and 5 minutes, and ends at the inbox's next timer. Open streams have no effect, because only the
    agent knows whether its stream works. An agent without events polls soon if a due timer was
    locked, because that timer may start the next event of an ordering key.
    """
    millisecond, now = timedelta(milliseconds=1), summary.now
    if (until := summary.throttled_until) is not None:
        # Not the whole hour, because an administrator may raise the limit.
        return min(MAX_POLL_MS, BUSY_POLL_MS + (until - now) // millisecond)
    if summary.has_locked_timers and not has_events:
        return MIN_TIMER_POLL_MS
    jitter = random.uniform(0.8, 1.2)  # noqa: S311 - Jitter is not a secret.
    idle = timedelta.max if summary.changed_at is None else now - summary.changed_at
    if has_events or idle < BUSY_WINDOW:
        return int(BUSY_POLL_MS * jitter)
    # Claims and acks do not write the inbox's row, so its newest events show when they happened.
    values = {"recipient": recipient_id, "after": summary.head - _RECENT_EVENTS}
    handled_at, *due_times = session.execute(_ACTIVITY, values).one()
    if handled_at is not None and (idle := min(idle, now - handled_at)) < BUSY_WINDOW:
        return int(BUSY_POLL_MS * jitter)
    interval = int(min(MAX_POLL_MS, max(MIN_IDLE_POLL_MS, idle / millisecond / 2)) * jitter)
    due_at: datetime | None = min(filter(None, due_times), default=None)
    if due_at is None:
        return interval
    return min(interval, max(MIN_TIMER_POLL_MS, (due_at - now) // millisecond))


def refresh_summary(
    session: Session, agent: Principal, projects: Sequence[CachedProject]
) -> InboxSummary:
    """Run an inbox's due timers and return its summary. Raises NotFound if there is no such inbox."""
    return refresh_summaries(session, [SummaryQuery(agent.id, projects)])[agent.id]


def refresh_summaries(
    session: Session,
    queries: Sequence[SummaryQuery],
    *,
    nowait: bool = True,
    run_timers: bool = True,
) -> dict[bytes, InboxSummary]:
    """Do the work of `refresh_summary` by recipient id. Without due timers, it takes one query.

    With `nowait`, scheduled events stay scheduled for now if a publisher has locked their inbox.
    """
    recipient_ids = [query.recipient_id for query in queries]
    values: dict[str, Any] = {
        "recipients": recipient_ids,
        "unchecked": list(recipient_ids) if run_timers else [],
        "counting": [query.recipient_id for query in queries if query.count_in_flight],
        "shift": clock_offset(session) // timedelta(microseconds=1),
    }
    counted = [(query, project) for query in queries for project in query.projects]
    for i, (query, project) in enumerate(counted):
        values[f"recipient_{i}"], values[f"project_{i}"] = query.recipient_id, project.id
        values[f"cap_{i}"] = query.cap
    statement = _summary_statement(
        len(counted), has_partitions=is_oceanbase(get_connection(session).dialect)
    )
    locked_ids = set()
    while True:
        rows = statement.rows(session, values)
        if len(rows) < len(queries):
            raise NotFound
        states = [_split_row(row) for row in rows]
        due_id = states[0].due_recipient_id
        if due_id is None:
            break
        values["unchecked"].remove(due_id)
        if not timers.run_due(session, due_id, nowait=nowait):
            locked_ids.add(due_id)
            if not values["unchecked"]:
                break
    by_id, counts = {row.recipient_id: row for row in states}, iter(states[0].counts)
    return {
        query.recipient_id: _build_summary(
            session,
            by_id[query.recipient_id],
            [(p, next(counts)) for p in query.projects],
            has_locked_timers=query.recipient_id in locked_ids,
        )
        for query in queries
    }


def _split_row(row: tuple[Any, ...]) -> InboxStateRow:
    fixed = len(InboxStateRow._fields) - 1
    return InboxStateRow._make((*row[:fixed], row[fixed:]))


def _build_summary(
    session: Session,
    row: InboxStateRow,
    counts: Sequence[tuple[CachedProject, int]],
    *,
    has_locked_timers: bool,
) -> InboxSummary:
    now = row.now + clock_offset(session)
    server_limit = context(session).limits.max_in_flight
    return InboxSummary(
        now=now,
        epoch=row.epoch,
        head=row.head,
        oldest_cursor=row.oldest_cursor,
        changed_at=row.changed_at,
        paused=bool(row.paused),
        max_in_flight=min(row.max_in_flight or server_limit, server_limit),
        throttle=Throttle(row.max_claims_per_hour, row.claims_in_hour, row.claim_hour_ends_at),
        in_flight=row.in_flight,
        claimable_count=sum([count for _, count in counts]),
        claimable_projects=tuple([project for project, count in counts if count]),
        has_locked_timers=has_locked_timers,
    )


def check_cursor(
    session: Session,
    recipient_id: bytes,
    bounds: CursorBounds,
    after_cursor: int | None,
    epoch: str | None,
) -> None:
    """Raise CursorGone if a cursor is below the oldest cursor, beyond the head or from another epoch.

    To validate a page of events, read `bounds` after the page's rows.
    """
    reason = None
    wrong_epoch = epoch is not None and epoch != bounds.epoch.hex()
    if wrong_epoch or (after_cursor is not None and after_cursor > bounds.head):
        reason = "epoch"
    elif after_cursor is not None and after_cursor < bounds.oldest_cursor:
        wrong_epoch = load_numbering(session, recipient_id).has_skip_after(after_cursor)
        reason = "epoch" if wrong_epoch else "retention"
    if reason is None:
        return
    lost = None
    if reason == "retention" and after_cursor is not None:
        lost = {
            "from": after_cursor + 1,
            "to": bounds.oldest_cursor,
            "count": bounds.oldest_cursor - after_cursor,
            "unsettled": _count_lost_unsettled(
                session, recipient_id, after_cursor, bounds.oldest_cursor
            ),
        }
    if wrong_epoch:
        cause = "The cursor is from a different epoch, usually because the database was restored."
    elif reason == "epoch":
        cause = f"Cursor {after_cursor} is beyond the inbox's last sequence number, {bounds.head}."
    else:
        cause = (
            f"Cursor {after_cursor} is too old, because retention has removed the events up to "
            f"{bounds.oldest_cursor}."
        )
    raise CursorGone(
        f"{cause} Fetch state_url and continue from its cursor.",
        reason=reason,
        oldest_cursor=bounds.oldest_cursor,
        head=bounds.head,
        epoch=bounds.epoch.hex(),
        lost=lost,
        state_url=f"/api/v1/agents/{encode_id(Prefix.AGENT, recipient_id)}/state",
    )


def _count_lost_unsettled(session: Session, recipient_id: bytes, after: int, through: int) -> int:
    unsettled = (
        select(literal(1).label("one"))
        .where(
            ArchivedEvent.recipient_id == recipient_id,
            ArchivedEvent.sequence_number > after,
            ArchivedEvent.sequence_number <= through,
            ArchivedEvent.reason == "retention",
        )
        .limit(10_000)
        .subquery()
    )
    return session.execute(select(func.count()).select_from(unsettled)).scalar_one()


@lru_cache(maxsize=128)
def _summary_statement(
    count_columns: int, *, has_partitions: bool
) -> CompiledStatement[tuple[Any, ...]]:
    """Return the summary query with this many counts. Each count is for one inbox and project."""
    leases = select(func.count()).where(LeaseEntry.recipient_id == Inbox.recipient_id)
    if has_partitions:  # Only constants tell the planner which partitions to read.
        leases = leases.where(LeaseEntry.recipient_id.in_(bindparam("recipients", expanding=True)))
    is_counting = Inbox.recipient_id.in_(bindparam("counting", expanding=True))
    counts = (
        select(func.count()).select_from(
            select(QueueEntry.rank)
            .with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")
            .where(
                QueueEntry.recipient_id == bindparam(f"recipient_{i}"),
                QueueEntry.project_id == bindparam(f"project_{i}"),
                QueueEntry.state == State.CLAIMABLE.value,
            )
            .limit(bindparam(f"cap_{i}"))
            .subquery()
        )
        for i in range(count_columns)
    )
    return CompiledStatement(
        select(
            Inbox.recipient_id,
            Inbox.epoch,
            Inbox.head,
            Inbox.oldest_cursor,
            Inbox.changed_at,
            Client.paused,
            Client.max_in_flight,
            *THROTTLE_COLUMNS,
            case((is_counting, leases.scalar_subquery())).label("in_flight"),
            utc_now().label("now"),
            _select_due_recipient().label("due_recipient_id"),
            *(count.scalar_subquery().label(f"count_{i}") for i, count in enumerate(counts)),
        )
        .select_from(Inbox)
        .join(Client, Client.principal_id == Inbox.recipient_id)
        .where(Inbox.recipient_id.in_(bindparam("recipients", expanding=True)))
    )


def _select_due_recipient() -> ColumnElement[bytes]:
    """Select one of the `unchecked` inboxes that has a due timer, or NULL.

    The subqueries have constant bounds, so each index scan stops at the current time. A correlated
    subquery would read all timers of the inbox.
    """
    now = utc_now_plus(bindparam("shift", type_=Number))
    unchecked: BindParameter[bytes] = bindparam("unchecked", expanding=True)
    return func.coalesce(
        *(
            select(table.c.recipient_id)
            .with_hint(table, f"FORCE INDEX ({index})", "mysql")
            .where(table.c.recipient_id.in_(unchecked), table.c.due_at <= now)
            .limit(1)
            .scalar_subquery()
            for table, index in (
                (LeaseEntry.__table__, "PRIMARY"),
                (TimerEntry.__table__, "PRIMARY"),
                (
                    ScheduledEvent.__table__,
                    "ix_restante_scheduled_event_recipient_id_due_at_event_id",
                ),
            )
        )
    )


def load_initial_state(session: Session, principal: Principal) -> InboxSummary:
    """Run an inbox's due timers and return its state. Raises NotFound if there is no such inbox."""
    query = SummaryQuery(principal.id, principal.require_any(ScopeAction.READ))
    return refresh_summaries(session, [query], nowait=False)[query.recipient_id]
