"""The first look at an inbox: one statement that says what there is, what is due, who may claim.

No locks. A covered project costs one index range that stops at what is asked for.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cache
from typing import Any, NamedTuple, Protocol

from sqlalchemy import BindParameter, Select, bindparam, func, literal, literal_column, select
from sqlalchemy.orm import Session

from restante.context import context
from restante.errors import CursorGone, NotFound
from restante.inbox.timers import run_due
from restante.lifecycle import Gate
from restante.permissions.principal import Principal, Project
from restante.permissions.scopes import Verb
from restante.storage.clock import offset, utc_now, utc_now_plus
from restante.storage.ids import Prefix, encode_id
from restante.storage.mysql.statements import Statement
from restante.storage.tables.accounts import principal, project
from restante.storage.tables.inbox import agent_inbox, archived_event, inbox, scheduled_event
from restante.storage.tables.notifications import node, open_stream
from restante.storage.types import Number

# MERGED restante/inbox/polling
# When to ask again (contract 5.2). Pure.

STREAM_OPEN_MS = 300_000
SOON_MS = 1_000
IDLE_SOON = timedelta(seconds=10)
STREAM_ALIVE = timedelta(seconds=30)
"""A stream counts as open while the process that serves it was seen within this time."""


def next_poll_ms(
    *,
    claimable: int,
    idle: timedelta | None,
    streaming: bool,
    uniform: Callable[[float, float], float],
) -> int:
    """300,000 while a stream is open, 1,000 while something is claimable or came within 10 s.

    Else half the idle time, within 10 s and 5 min. Twenty percent either way.
    """
    if streaming:
        pause: float = STREAM_OPEN_MS
    elif claimable or (idle is not None and idle < IDLE_SOON):
        pause = SOON_MS
    else:
        half = STREAM_OPEN_MS if idle is None else idle.total_seconds() * 500
        pause = min(STREAM_OPEN_MS, max(10_000, half))
    return int(pause * uniform(0.8, 1.2))


# MERGED restante/inbox/look

COUNTED = 100
"""`claimable` is counted to here."""

HELD_COUNTED = 10_000
"""Claimed events are counted to here; no agent may hold more."""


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
class Look:
    """An inbox as one statement saw it."""

    now: datetime
    epoch: bytes
    head: int
    oldest_cursor: int
    changed_at: datetime | None
    paused: bool
    max_in_flight: int
    is_due: bool
    streaming: bool
    in_flight: int
    counted: int
    claimable_projects: tuple[Project, ...]

    def claimable(self, taken: int = 0) -> int:
        """How many could be claimed, to 100, once `taken` of those seen are gone."""
        return max(0, min(COUNTED, self.counted - taken))

    def next_poll_ms(self, claimable: int) -> int:
        """When a poller should ask again."""
        return next_poll_ms(
            claimable=claimable,
            idle=None if self.changed_at is None else self.now - self.changed_at,
            streaming=self.streaming,
            uniform=random.uniform,
        )


def look(
    session: Session,
    agent: Principal,
    projects: Sequence[Project],
    *,
    counted: int = COUNTED,
    counts_held: bool = False,
) -> Look:
    """Look at the agent's inbox; claimable events of `projects` are counted to `counted`.

    `counts_held`: also how many events the agent holds; otherwise `in_flight` is 0.
    """
    ordered = sorted(projects, key=lambda p: p.id)
    values: dict[str, Any] = {
        "recipient": agent.id,
        "counted": counted,
        "shift": offset(session) // timedelta(microseconds=1),
    }
    if counts_held:
        values["tenant"] = agent.tenant_id
    values.update({f"project_{i}": p.id for i, p in enumerate(ordered)})
    columns = _statement(len(ordered), counts_held=counts_held).first(session, values)
    if columns is None:
        raise NotFound
    row = InboxStateRow._make(columns[:_FIXED_COLUMNS])
    now = row.now + offset(session)
    counts = columns[len(columns) - len(ordered) :]
    return Look(
        now=now,
        epoch=row.epoch,
        head=row.head,
        oldest_cursor=row.oldest_cursor,
        changed_at=row.changed_at,
        paused=bool(row.paused),
        max_in_flight=context(session).limits.max_in_flight
        if row.max_in_flight is None
        else row.max_in_flight,
        is_due=row.is_due is not None or row.is_scheduled_due is not None,
        streaming=row.stream_seen_at is not None and now - row.stream_seen_at < STREAM_ALIVE,
        in_flight=columns[_FIXED_COLUMNS] if counts_held else 0,
        counted=sum(counts),
        claimable_projects=tuple(p for p, count in zip(ordered, counts, strict=True) if count),
    )


def check_cursor(
    session: Session,
    recipient_id: bytes,
    seen: CursorBounds,
    after_cursor: int | None,
    epoch: str | None,
) -> None:
    """CursorGone where this cursor's history is gone: purged, beyond head, or of another epoch.

    `seen` has epoch, head and oldest_cursor, read after the rows that are answered.
    """
    reason = None
    is_of_another = epoch is not None and epoch != seen.epoch.hex()
    if is_of_another or (after_cursor is not None and after_cursor > seen.head):
        reason = "epoch"
    elif after_cursor is not None and after_cursor < seen.oldest_cursor:
        reason = "retention"
    if reason is None:
        return
    lost = None
    if reason == "retention" and after_cursor is not None:
        lost = {
            "from": after_cursor + 1,
            "to": seen.oldest_cursor,
            "count": seen.oldest_cursor - after_cursor,
            "unsettled": _lost_unsettled(session, recipient_id, after_cursor, seen.oldest_cursor),
        }
    raise CursorGone(
        reason=reason,
        oldest_cursor=seen.oldest_cursor,
        head=seen.head,
        epoch=seen.epoch.hex(),
        lost=lost,
        state_url=f"/api/v1/agents/{encode_id(Prefix.AGENT, recipient_id)}/state",
    )


def _lost_unsettled(session: Session, recipient_id: bytes, after: int, to: int) -> int:
    unsettled = (
        select(literal(1).label("one"))
        .where(
            archived_event.c.recipient_id == recipient_id,
            archived_event.c.sequence_number > after,
            archived_event.c.sequence_number <= to,
            archived_event.c.reason == "retention",
        )
        .limit(10_000)
        .subquery()
    )
    return session.connection().execute(select(func.count()).select_from(unsettled)).scalar_one()


@cache
def _statement(covered: int, *, counts_held: bool) -> Statement[tuple[Any, ...]]:
    """The look at an inbox with so many covered projects; made once for each number."""
    return Statement(_build(covered, counts_held=counts_held))


def _build(covered: int, *, counts_held: bool) -> Select[Any]:
    recipient: BindParameter[bytes] = bindparam("recipient")
    # no further than now: what is later and just acked is still in the index until it is purged
    now = utc_now_plus(bindparam("shift", type_=Number))
    due: Select[Any] = (
        select(literal_column("1"))
        .select_from(agent_inbox)
        .with_hint(
            agent_inbox, "FORCE INDEX (ix_restante_agent_inbox_recipient_id_due_at)", "mysql"
        )
        .where(agent_inbox.c.recipient_id == recipient, agent_inbox.c.due_at <= now)
        .limit(1)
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
    # what the agent holds, in whatever project: with the projects first the claim's index answers by
    # equality; the other way round, which a server may take by its samples, it walks the whole inbox
    held = (
        select(literal(1).label("one"))
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .with_hint(agent_inbox, "FORCE INDEX (ix_restante_agent_inbox_claim)", "mysql")
        .select_from(project)
        .join(
            agent_inbox,
            (agent_inbox.c.recipient_id == recipient)
            & (agent_inbox.c.project_id == project.c.project_id)
            & (agent_inbox.c.state == Gate.CLAIMED.value),
        )
        .where(project.c.tenant_id == bindparam("tenant"))
        .limit(HELD_COUNTED)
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
        due.scalar_subquery().label("is_due"),
        scheduled_due.scalar_subquery().label("is_scheduled_due"),
        streams.scalar_subquery().label("stream_seen_at"),
    ]
    if counts_held:
        columns.append(select(func.count()).select_from(held).scalar_subquery().label("in_flight"))
    for i in range(covered):
        claimable = (
            select(agent_inbox.c.rank)
            .with_hint(agent_inbox, "FORCE INDEX (ix_restante_agent_inbox_claim)", "mysql")
            .where(
                agent_inbox.c.recipient_id == recipient,
                agent_inbox.c.project_id == bindparam(f"project_{i}"),
                agent_inbox.c.state == Gate.CLAIMABLE.value,
            )
            .order_by(agent_inbox.c.rank, agent_inbox.c.sequence_number)
        )
        counted = claimable.limit(bindparam("counted")).subquery()
        columns.append(
            select(func.count()).select_from(counted).scalar_subquery().label(f"count_{i}")
        )
    return (
        select(*columns)
        .select_from(inbox)
        .join(principal, principal.c.principal_id == inbox.c.recipient_id)
        .where(inbox.c.recipient_id == recipient)
    )


# MERGED restante/signals/opening
# What a stream says first: where the inbox stands when it opens.


@dataclass(frozen=True, slots=True)
class Opening:
    """The inbox as the covered projects show it; `claimable` counted to 100."""

    now: datetime
    epoch: str
    head: int
    claimable: int

    def rings_for(self, after_cursor: int | None) -> bool:
        """Whether there is something for a reader that has seen so far."""
        return self.claimable > 0 or (after_cursor is not None and self.head > after_cursor)


def opening(session: Session, principal: Principal) -> Opening:
    """Look at an inbox whose due timers have run. Raises NotFound where there is none."""
    seen = look(session, principal, principal.require_any(Verb.READ))
    if seen.is_due:
        run_due(session, principal.id)
        seen = look(session, principal, principal.require_any(Verb.READ))
    return Opening(seen.now, seen.epoch.hex(), seen.head, seen.claimable())
