"""Summarise an inbox in one query: its cursors, its limits, due timers and claimable events.

The query takes no locks. Each project costs one index range, which stops at the cap on the count.
This module also validates cursors, suggests the next poll interval and loads the initial state of a
doorbell stream.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cache
from typing import Any, NamedTuple, Protocol

from sqlalchemy import (
    BindParameter,
    Integer,
    Select,
    bindparam,
    func,
    literal,
    literal_column,
    select,
)
from sqlalchemy.orm import Session

from restante.context import context
from restante.errors import CursorGone, NotFound
from restante.inbox.timers import run_due
from restante.lifecycle import State
from restante.permissions.principal import Principal, Project
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import clock_offset, utc_now, utc_now_plus
from restante.storage.ids import Prefix, encode_id
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.accounts import principal
from restante.storage.tables.inbox import (
    archived_event,
    inbox,
    lease_entry,
    queue_entry,
    scheduled_event,
    timer_entry,
)
from restante.storage.tables.notifications import node, open_stream
from restante.storage.types import Number

COUNT_CAP = 100
"""Claimable events are counted up to this number."""

IN_FLIGHT_CAP = 10_000
"""Claimed events are counted up to this number. No agent may have more in flight."""

MAX_POLL_MS = 300_000
"""The longest poll interval, which also applies while the agent has a stream open."""
BUSY_POLL_MS = 1_000
BUSY_WINDOW = timedelta(seconds=10)
STREAM_TIMEOUT = timedelta(seconds=30)
"""A stream counts as open while the process that serves it was seen within this time."""


def next_poll_ms(
    *,
    claimable: int,
    idle: timedelta | None,
    streaming: bool,
    uniform: Callable[[float, float], float],
) -> int:
    """Return how long an agent should wait before it polls again, with 20% jitter either way.

    The interval is 5 minutes while a stream is open. It is 1 second while events are claimable or
    the inbox changed in the last 10 seconds. Otherwise it is half the idle time, between 10 seconds
    and 5 minutes.
    """
    if streaming:
        interval: float = MAX_POLL_MS
    elif claimable or (idle is not None and idle < BUSY_WINDOW):
        interval = BUSY_POLL_MS
    else:
        half_idle_ms = MAX_POLL_MS if idle is None else idle.total_seconds() * 500
        interval = min(MAX_POLL_MS, max(10_000, half_idle_ms))
    return int(interval * uniform(0.8, 1.2))


class InboxStateRow(NamedTuple):
    """The fixed columns of the inbox query. A varying number of counts follows them."""

    now: datetime
    epoch: bytes
    head: int
    oldest_cursor: int
    changed_at: datetime | None
    paused: bool
    max_in_flight: int | None
    is_due: int | None
    is_scheduled_due: int | None
    stream_seen_at: datetime | None


_FIXED_COLUMNS = len(InboxStateRow._fields)


class CursorBounds(Protocol):
    """The values that decide whether a cursor is valid in an inbox."""

    @property
    def epoch(self) -> bytes: ...
    @property
    def head(self) -> int: ...
    @property
    def oldest_cursor(self) -> int: ...


@dataclass(frozen=True, slots=True)
class InboxSummary:
    """A snapshot of an inbox, from one query."""

    now: datetime
    epoch: bytes
    head: int
    oldest_cursor: int
    changed_at: datetime | None
    paused: bool
    max_in_flight: int
    has_due_timers: bool
    streaming: bool
    in_flight: int
    claimable_count: int
    claimable_projects: tuple[Project, ...]

    def claimable(self, taken: int = 0) -> int:
        """Return how many events are claimable after `taken` are claimed, up to `COUNT_CAP`."""
        return max(0, min(COUNT_CAP, self.claimable_count - taken))

    def next_poll_ms(self, claimable: int) -> int:
        """Return how long the agent should wait before it polls again."""
        return next_poll_ms(
            claimable=claimable,
            idle=None if self.changed_at is None else self.now - self.changed_at,
            streaming=self.streaming,
            uniform=random.uniform,
        )


def load_summary(
    session: Session,
    agent: Principal,
    projects: Sequence[Project],
    *,
    cap: int = COUNT_CAP,
    count_in_flight: bool = False,
) -> InboxSummary:
    """Return the summary of an agent's inbox. Raises NotFound if there is no such inbox.

    Args:
        session: The open transaction.
        agent: The owner of the inbox.
        projects: The projects whose claimable events are counted.
        cap: The maximum number of claimable events to count in each project.
        count_in_flight: Also count the agent's claimed events. Otherwise `in_flight` is 0.
    """
    ordered = sorted(projects, key=lambda p: p.id)
    values: dict[str, Any] = {
        "recipient": agent.id,
        "cap": cap,
        "shift": clock_offset(session) // timedelta(microseconds=1),
    }
    values.update({f"project_{i}": p.id for i, p in enumerate(ordered)})
    columns = _summary_statement(len(ordered), count_in_flight=count_in_flight).first(
        session, values
    )
    if columns is None:
        raise NotFound
    row = InboxStateRow._make(columns[:_FIXED_COLUMNS])
    now = row.now + clock_offset(session)
    counts = columns[len(columns) - len(ordered) :]
    return InboxSummary(
        now=now,
        epoch=row.epoch,
        head=row.head,
        oldest_cursor=row.oldest_cursor,
        changed_at=row.changed_at,
        paused=bool(row.paused),
        max_in_flight=context(session).limits.max_in_flight
        if row.max_in_flight is None
        else row.max_in_flight,
        has_due_timers=row.is_due is not None or row.is_scheduled_due is not None,
        streaming=row.stream_seen_at is not None and now - row.stream_seen_at < STREAM_TIMEOUT,
        in_flight=columns[_FIXED_COLUMNS] if count_in_flight else 0,
        claimable_count=sum(counts),
        claimable_projects=tuple(p for p, count in zip(ordered, counts, strict=True) if count),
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
        reason = "retention"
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
            archived_event.c.recipient_id == recipient_id,
            archived_event.c.sequence_number > after,
            archived_event.c.sequence_number <= through,
            archived_event.c.reason == "retention",
        )
        .limit(10_000)
        .subquery()
    )
    return session.connection().execute(select(func.count()).select_from(unsettled)).scalar_one()


@cache
def _summary_statement(
    project_count: int, *, count_in_flight: bool
) -> CompiledStatement[tuple[Any, ...]]:
    """Return the compiled summary query for this number of projects."""
    return CompiledStatement(_build_summary_query(project_count, count_in_flight=count_in_flight))


def _build_summary_query(project_count: int, *, count_in_flight: bool) -> Select[Any]:
    recipient: BindParameter[bytes] = bindparam("recipient")
    # Stop the index scan at the current time. Beyond it lie the entries of recently acked events
    # that InnoDB has not purged yet.
    now = utc_now_plus(bindparam("shift", type_=Number))
    lease_due, timer_due = (
        select(literal_column("1", Integer))
        .select_from(entries)
        .with_hint(entries, "FORCE INDEX (PRIMARY)", "mysql")
        .where(entries.c.recipient_id == recipient, entries.c.due_at <= now)
        .limit(1)
        .scalar_subquery()
        for entries in (lease_entry, timer_entry)
    )
    scheduled_due: Select[Any] = (
        select(literal_column("1"))
        .select_from(scheduled_event)
        .with_hint(
            scheduled_event,
            "FORCE INDEX (ix_restante_scheduled_event_recipient_id_due_at_event_id)",
            "mysql",
        )
        .where(scheduled_event.c.recipient_id == recipient, scheduled_event.c.due_at <= now)
        .limit(1)
    )
    streams = (
        select(func.max(node.c.seen_at))
        .select_from(open_stream)
        .join(node, node.c.node_id == open_stream.c.node_id)
        .where(open_stream.c.recipient_id == recipient)
    )
    claimed = (
        select(literal(1).label("one"))
        .where(lease_entry.c.recipient_id == recipient)
        .limit(IN_FLIGHT_CAP)
        .subquery()
    )
    columns: list[Any] = [
        utc_now().label("now"),
        inbox.c.epoch,
        inbox.c.head,
        inbox.c.oldest_cursor,
        inbox.c.changed_at,
        principal.c.paused,
        principal.c.max_in_flight,
        func.coalesce(lease_due, timer_due).label("is_due"),
        scheduled_due.scalar_subquery().label("is_scheduled_due"),
        streams.scalar_subquery().label("stream_seen_at"),
    ]
    if count_in_flight:
        columns.append(
            select(func.count()).select_from(claimed).scalar_subquery().label("in_flight")
        )
    for i in range(project_count):
        claimable = (
            select(queue_entry.c.rank)
            .with_hint(queue_entry, "FORCE INDEX (PRIMARY)", "mysql")
            .where(
                queue_entry.c.recipient_id == recipient,
                queue_entry.c.project_id == bindparam(f"project_{i}"),
                queue_entry.c.state == State.CLAIMABLE.value,
            )
            .order_by(queue_entry.c.rank, queue_entry.c.sequence_number)
        )
        capped = claimable.limit(bindparam("cap")).subquery()
        columns.append(
            select(func.count()).select_from(capped).scalar_subquery().label(f"count_{i}")
        )
    return (
        select(*columns)
        .select_from(inbox)
        .join(principal, principal.c.principal_id == inbox.c.recipient_id)
        .where(inbox.c.recipient_id == recipient)
    )


@dataclass(frozen=True, slots=True)
class InitialState:
    """The state of an inbox when a doorbell stream opens. `claimable` stops at `COUNT_CAP`."""

    now: datetime
    epoch: str
    head: int
    claimable: int

    def should_notify(self, after_cursor: int | None) -> bool:
        """Return whether there are events to claim, or events after this cursor."""
        return self.claimable > 0 or (after_cursor is not None and self.head > after_cursor)


def load_initial_state(session: Session, principal: Principal) -> InitialState:
    """Run an inbox's due timers and return its state. Raises NotFound if there is no such inbox."""
    summary = load_summary(session, principal, principal.require_any(ScopeAction.READ))
    if summary.has_due_timers:
        run_due(session, principal.id)
        summary = load_summary(session, principal, principal.require_any(ScopeAction.READ))
    return InitialState(summary.now, summary.epoch.hex(), summary.head, summary.claimable())
