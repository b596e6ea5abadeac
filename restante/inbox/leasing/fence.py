"""Lock events for settling, and check that the caller's claim is still valid.

`lifecycle.check_fence` decides with a time that must not predate any wait for a lock. The first
attempt locks with NOWAIT, so it cannot deadlock and can read the clock in the same statement. If a
row is already locked, the transaction is retried. The retry waits for its locks in the standard
order (ordering keys, then events in ascending order) and reads the clock afterwards.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, Row, Select, bindparam, select
from sqlalchemy.orm import Session

from restante.errors import NotFound, RestanteError, StaleClaim
from restante.inbox import ordering, transitions
from restante.inbox.page_size import CONTENT_COLUMNS, without_columns
from restante.inbox.rows import SettleRow, join_content, select_by_event_id
from restante.lifecycle import ClaimEnd, Lease, StaleReason, State, check_fence
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import clock_offset, database_now, utc_now
from restante.storage.group_commit import RunSeparately
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.inbox import (
    agent_inbox,
    archived_event,
    event_content,
    scheduled_event,
)
from restante.storage.transaction import may_wait, retry_count


class AckRow(NamedTuple):
    """An event with only the columns that an ack needs, and the database's time."""

    recipient_id: bytes
    sequence_number: int
    event_id: bytes
    project_id: bytes
    state: int
    claim_generation: int
    claim_expires_at: datetime | None
    claim_ended_by: int
    key_hash: bytes | None
    fence_base: int | None
    finished_at: datetime | None
    cancel_requested: bool
    available_at: datetime
    first_claimed_at: datetime | None
    claim_only: bool
    has_task: bool
    options: bytes | None
    now: datetime


FencedRow = SettleRow | AckRow


class LockedEvents(NamedTuple):
    """One agent's locked events by event id, the locked ordering keys, and the database's time."""

    rows: dict[bytes, FencedRow]
    keys: dict[ordering.OrderingKeyId, ordering.OrderingKey]
    now: datetime


def lock_for_settle(
    session: Session,
    requests: Sequence[tuple[Principal, Collection[bytes]]],
    *,
    ack_only: bool = False,
) -> list[LockedEvents | None]:
    """Lock the events that each agent names, with one statement.

    Events outside an agent's inbox, or outside the projects that it may claim in, are left out of
    its result. With `ack_only`, the rows may have only the columns that an ack needs. In a
    transaction that may not wait, the result is None if a publisher has locked an ordering key.

    Raises:
        RunSeparately: Two requests name the same event. Row locks would not separate them.
    """
    event_ids = sorted([event_id for _, named in requests for event_id in named])
    if len(requests) > 1 and len(set(event_ids)) < len(event_ids):
        raise RunSeparately
    values = {"recipients": list({agent.id for agent, _ in requests}), "events": event_ids}
    rows: Sequence[FencedRow]
    if retry_count(session) == 0:
        rows = (_LOCK_FOR_ACK if ack_only else _LOCK_NOWAIT).rows(session, values)
        now = rows[0].now + clock_offset(session) if rows else database_now(session)
        waits = may_wait(session)
        keys = _lock_keys(session, rows, nowait=waits, skip_locked=not waits)
    else:
        keys = _lock_keys(session, _FIND.rows(session, values))
        rows = _LOCK.rows(session, values)
        now = database_now(session)
    by_id: dict[bytes, FencedRow] = {row.event_id: row for row in rows}
    locked: list[LockedEvents | None] = []
    for agent, named in requests:
        projects = {p.id for p in agent.require_any(ScopeAction.CLAIM)}
        found = [by_id[event_id] for event_id in named if event_id in by_id]
        own = {
            r.event_id: r for r in found if r.recipient_id == agent.id and r.project_id in projects
        }
        needed = {transitions.ordering_key_id(r) for r in own.values() if r.key_hash is not None}
        locked.append(LockedEvents(own, keys, now) if needed <= keys.keys() else None)
    return locked


def _get_lease(row: FencedRow) -> Lease:
    return Lease(
        _STATES[row.state],
        row.claim_generation,
        row.claim_expires_at,
        _CLAIM_ENDS[row.claim_ended_by],
    )


# A dict lookup is five times as fast as calling the enum.
_STATES = {state.value: state for state in State}
_CLAIM_ENDS = {end.value: end for end in ClaimEnd}


def check_claim(
    session: Session, agent: Principal, locked: LockedEvents, event_id: bytes, generation: int
) -> RestanteError | None:
    """Return StaleClaim or NotFound if this generation may not settle the event, or else None."""
    row = locked.rows.get(event_id)
    if row is None:
        return _missing_event_error(session, agent, event_id, generation)
    reason = check_fence(_get_lease(row), generation, locked.now)
    return None if reason is None else StaleClaim(reason, row.claim_generation, generation)


def find_archived(
    session: Session, agent: Principal, event_id: bytes
) -> Row[*tuple[Any, ...]] | None:
    """Return an event's archived row, if it is this agent's and in a project that it may claim in."""
    row = session.connection().execute(_ARCHIVED, {"event": event_id}).first()
    covered = {p.id for p in agent.allowed_projects(ScopeAction.CLAIM)}
    if row is None or row.recipient_id != agent.id or row.project_id not in covered:
        return None
    return row


_STALE_REASONS = {
    State.COMPLETED: StaleReason.COMPLETED,
    State.CANCELLED: StaleReason.CANCELLED,
    State.EXPIRED: StaleReason.EXPIRED,
}


def _missing_event_error(
    session: Session, agent: Principal, event_id: bytes, generation: int
) -> RestanteError:
    """Return the error for an event that is not in the inbox: archived, scheduled or unknown."""
    row = find_archived(session, agent, event_id)
    if row is not None:
        return StaleClaim(_STALE_REASONS[State(row.state)], row.claim_generation, generation)
    covered = {p.id for p in agent.allowed_projects(ScopeAction.CLAIM)}
    row = (
        session.connection()
        .execute(
            select(scheduled_event.c.project_id, scheduled_event.c.state).where(
                scheduled_event.c.event_id == event_id,
                scheduled_event.c.recipient_id == agent.id,
            )
        )
        .first()
    )
    if row is None or row.project_id not in covered:
        return NotFound()
    cancelled = State(row.state) is State.CANCELLED
    return StaleClaim(
        StaleReason.CANCELLED if cancelled else StaleReason.NEVER_CLAIMED, 0, generation
    )


def _lock_keys(
    session: Session, rows: Sequence[FencedRow], *, nowait: bool = False, skip_locked: bool = False
) -> dict[ordering.OrderingKeyId, ordering.OrderingKey]:
    key_ids = {transitions.ordering_key_id(row) for row in rows if row.key_hash is not None}
    return ordering.lock_keys(session, key_ids, nowait=nowait, skip_locked=skip_locked)


def _select_events(*columns: ColumnElement[Any]) -> Select[Any]:
    # The content row is locked too, because a waiting request changes its options (see `waiting`).
    query = select_by_event_id(*columns, event_content.c.options, utc_now().label("now"))
    return join_content(query).where(
        agent_inbox.c.event_id.in_(bindparam("events", expanding=True)),
        agent_inbox.c.recipient_id.in_(bindparam("recipients", expanding=True)),
    )


_ARCHIVED = without_columns(select(archived_event), CONTENT_COLUMNS).where(
    archived_event.c.event_id == bindparam("event")
)
_SELECT_FOR_SETTLE = _select_events(*transitions.TRANSITION_COLUMNS)
_FIND = CompiledStatement(_SELECT_FOR_SETTLE, SettleRow)
_LOCK_NOWAIT = CompiledStatement(_SELECT_FOR_SETTLE.with_for_update(nowait=True), SettleRow)
_LOCK_FOR_ACK = CompiledStatement(
    # Select few columns: each costs 5 µs per statement and 1 µs per row.
    _select_events(
        agent_inbox.c.recipient_id,
        agent_inbox.c.sequence_number,
        agent_inbox.c.event_id,
        agent_inbox.c.project_id,
        agent_inbox.c.state,
        agent_inbox.c.claim_generation,
        agent_inbox.c.claim_expires_at,
        agent_inbox.c.claim_ended_by,
        agent_inbox.c.key_hash,
        agent_inbox.c.fence_base,
        agent_inbox.c.finished_at,
        agent_inbox.c.cancel_requested,
        agent_inbox.c.available_at,
        agent_inbox.c.first_claimed_at,
        agent_inbox.c.claim_only,
        agent_inbox.c.has_task,
    ).with_for_update(nowait=True),
    AckRow,
)
_LOCK = CompiledStatement(
    _SELECT_FOR_SETTLE.order_by(
        agent_inbox.c.recipient_id, agent_inbox.c.sequence_number
    ).with_for_update(),
    SettleRow,
)
