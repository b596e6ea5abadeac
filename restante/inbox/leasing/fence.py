"""The fence in front of every settle: rows locked, the clock read, then one predicate.

A first try locks without waiting, so it cannot deadlock and its clock is fresh. Where something is
held it fails, and the repeat takes the ordered way: keys, then events ascending, then the clock.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, Row, Select, bindparam, select
from sqlalchemy.orm import Session

from restante.errors import NotFound, RestanteError, StaleClaim
from restante.inbox import ordering, transitions
from restante.inbox.page_size import CONTENT, without_columns
from restante.inbox.rows import SettleRow, select_by_event_id
from restante.lifecycle import ClaimEnd, Gate, Lease, Stale, fence
from restante.permissions.principal import Principal
from restante.permissions.scopes import Verb
from restante.storage.clock import database_now, offset, utc_now
from restante.storage.mysql.statements import Statement
from restante.storage.tables.inbox import agent_inbox, archived_event, scheduled_event
from restante.storage.transaction import attempt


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
    now: datetime


HeldRow = SettleRow | AckRow


@dataclass(frozen=True, slots=True)
class Held:
    """Events locked for their holder, by event id; the keys they stand in; the time."""

    rows: dict[bytes, HeldRow]
    keys: dict[ordering.KeyName, ordering.Key]
    now: datetime


def hold(
    session: Session, agent: Principal, event_ids: Collection[bytes], *, to_ack: bool = False
) -> Held:
    """Lock these events of the agent's inbox in the projects covered for claim.

    `to_ack`: the rows have what an ack needs, no more.
    """
    projects = {p.id for p in agent.require_any(Verb.CLAIM)}
    values = {"recipient": agent.id, "events": sorted(event_ids)}
    rows: Sequence[HeldRow]
    if attempt(session) == 0:
        rows = (_LOCK_TO_ACK if to_ack else _LOCK_NOWAIT).rows(session, values)
        now = rows[0].now + offset(session) if rows else database_now(session)
        keys = _keys(session, rows, nowait=True)
    else:
        keys = _keys(session, _FIND.rows(session, values))
        rows = _LOCK.rows(session, values)
        now = database_now(session)
    return Held({r.event_id: r for r in rows if r.project_id in projects}, keys, now)


def lease_of(row: HeldRow) -> Lease:
    """What the fence looks at."""
    return Lease(
        _GATES[row.state], row.claim_generation, row.claim_expires_at, _ENDS[row.claim_ended_by]
    )


# a fifth of the time that calling the enumeration takes
_GATES = {state.value: state for state in Gate}
_ENDS = {end.value: end for end in ClaimEnd}


def refusal(
    session: Session, agent: Principal, held: Held, event_id: bytes, generation: int
) -> RestanteError | None:
    """Why this claim may not settle: StaleClaim, or NotFound; None where it may."""
    row = held.rows.get(event_id)
    if row is None:
        return _absent(session, agent, event_id)
    stale = fence(lease_of(row), generation, held.now)
    return None if stale is None else StaleClaim(stale, row.claim_generation)


def archived(session: Session, agent: Principal, event_id: bytes) -> Row[*tuple[Any, ...]] | None:
    """The event's row in the archive, where the agent's claim scope covers it."""
    row = session.connection().execute(_ARCHIVED, {"event": event_id}).first()
    covered = {p.id for p in agent.covered(Verb.CLAIM)}
    if row is None or row.recipient_id != agent.id or row.project_id not in covered:
        return None
    return row


_ENDED = {
    Gate.COMPLETED: Stale.COMPLETED,
    Gate.CANCELLED: Stale.CANCELLED,
    Gate.EXPIRED: Stale.EXPIRED,
}


def _absent(session: Session, agent: Principal, event_id: bytes) -> RestanteError:
    row = archived(session, agent, event_id)
    if row is not None:
        return StaleClaim(_ENDED[Gate(row.state)], row.claim_generation)
    covered = {p.id for p in agent.covered(Verb.CLAIM)}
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
    cancelled = Gate(row.state) is Gate.CANCELLED
    return StaleClaim(Stale.CANCELLED if cancelled else Stale.NEVER_CLAIMED, 0)


def _keys(
    session: Session, rows: Sequence[HeldRow], *, nowait: bool = False
) -> dict[ordering.KeyName, ordering.Key]:
    names = {transitions.key_name(row) for row in rows if row.key_hash is not None}
    return ordering.lock_keys(session, names, nowait=nowait) if names else {}


def _of_events(*columns: ColumnElement[Any]) -> Select[Any]:
    return select_by_event_id(*columns).where(
        agent_inbox.c.event_id.in_(bindparam("events", expanding=True)),
        agent_inbox.c.recipient_id == bindparam("recipient"),
    )


_ARCHIVED = without_columns(select(archived_event), CONTENT).where(
    archived_event.c.event_id == bindparam("event")
)
_WHOLE = _of_events(*transitions.LOCKED, utc_now().label("now"))
_FIND = Statement(_WHOLE, SettleRow)
_LOCK_NOWAIT = Statement(_WHOLE.with_for_update(nowait=True), SettleRow)
_LOCK_TO_ACK = Statement(
    # a column costs 5 µs of a statement, and a microsecond of each row
    _of_events(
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
        utc_now().label("now"),
    ).with_for_update(nowait=True),
    AckRow,
)
_LOCK = Statement(
    _WHOLE.order_by(agent_inbox.c.recipient_id, agent_inbox.c.sequence_number).with_for_update(),
    SettleRow,
)
