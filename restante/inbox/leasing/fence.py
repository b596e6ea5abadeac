"""Lock events for settling, so that the fence can tell whether the caller still holds them.

`lifecycle.check_fence` decides with a time that must not predate any wait for a lock. The first
attempt locks with NOWAIT, so it cannot deadlock and can read the clock in the same statement. If a
row is already locked, the transaction is retried. The retry waits for its locks in the standard
order (ordering keys, then events in ascending order) and reads the clock afterwards.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import bindparam, exists
from sqlalchemy.orm import Session

from restante.errors import NotFound, StaleClaim
from restante.ids import Prefix, encode_id
from restante.inbox.events import lookup, rows, timeline
from restante.inbox.events.indexes import without_index
from restante.inbox.state import locks, ordering
from restante.lifecycle import EventRow, LockedEvent, StaleReason
from restante.models.inbox import InboxEvent, InboxOutage
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import clock_offset, database_now, utc_now
from restante.storage.statements import CompiledStatement
from restante.storage.transaction import must_lock_in_order


@dataclass(slots=True, eq=False)
class _SettleRow(LockedEvent):
    """A locked event, the database's time, and whether one of the callers' inboxes has an outage."""

    read_at: datetime
    has_outage: bool


def lock_for_settle(session: Session, callers: Mapping[bytes, Principal]) -> locks.LockedEvents:
    """Lock events and their ordering keys.

    Args:
        session: The open transaction. On its first attempt, keys that are locked are left out.
        callers: The agent that settles each event, by event id. An event is left out unless it is
            in that agent's inbox, in a project that the agent may claim in.
    """
    if must_lock_in_order(session):
        return locks.lock_events(session, _own(locks.locate_events(session, callers), callers))
    recipient_ids = list({agent.id for agent in callers.values()})
    values = {"recipients": recipient_ids, "events": sorted(callers)}
    found = _LOCK.rows(session, values)
    now = found[0].read_at + clock_offset(session) if found else database_now(session)
    own = _own(found, callers)
    keys = ordering.lock_keys(session, ordering.key_ids(own), skip_locked=True)
    has_outage = any(row.has_outage for row in found[:1])
    return locks.LockedEvents({row.event_id: row for row in own}, keys, now, has_outage)


def build_stale_claim(
    session: Session, row: EventRow, generation: int, reason: StaleReason
) -> StaleClaim:
    """Return the error for a generation that has failed the fence.

    It names the event's question if the holder of that generation cannot have seen its answer.
    """
    question_id = None
    if row.question_id and reason in (StaleReason.RELEASED, StaleReason.RECLAIMED):
        asked_at = max(timeline.load_questions(session, row.event_id), default=0)
        question_id = encode_id(Prefix.EVENT, row.question_id) if asked_at >= generation else None
    return StaleClaim(reason, row.claim_generation, generation, question_id)


def get_own_event(
    session: Session, agent: Principal, event_id: bytes, row_type: type[lookup.RowT_co]
) -> lookup.LocatedEvent[lookup.RowT_co]:
    """Find an event in any table, without a lock.

    Raises:
        NotFound: The event is not the agent's, or the agent may not claim in its project.
    """
    event = lookup.get_event(session, event_id, row_type)
    if not _own([event.row], {event_id: agent}):
        raise NotFound
    return event


def load_own_events(
    session: Session, agent: Principal, event_ids: Sequence[bytes]
) -> dict[bytes, lookup.StoredRow]:
    """Return those of the events that `get_own_event` would find, by id."""
    found = [
        event.row for event in lookup.load_events(session, event_ids, lookup.StoredRow).values()
    ]
    return {row.event_id: row for row in _own(found, dict.fromkeys(event_ids, agent))}


def _own(
    events: Iterable[locks.LocationT], callers: Mapping[bytes, Principal]
) -> list[locks.LocationT]:
    """Return the events that their callers may settle."""
    own, caller, allowed = [], None, set()
    for event in events:
        if (agent := callers[event.event_id]) is not caller:
            projects = agent.allowed_projects(ScopeAction.CLAIM)
            caller, allowed = agent, {(agent.id, project.id) for project in projects}
        if (event.recipient_id, event.project_id) in allowed:
            own.append(event)
    return own


_RECIPIENTS = bindparam("recipients", expanding=True, type_=InboxEvent.recipient_id.type)
# This is evaluated once, and takes no lock.
_HAS_OUTAGE = exists().where(InboxOutage.recipient_id.in_(_RECIPIENTS))
_COLUMNS = rows.columns_of(
    _SettleRow, *rows.INBOX_TABLES, read_at=utc_now(), has_outage=_HAS_OUTAGE
)
_LOCK = CompiledStatement(
    rows.join_content(rows.select_by_event_id(*_COLUMNS))
    .where(
        InboxEvent.event_id.in_(bindparam("events", expanding=True)),
        without_index(InboxEvent.recipient_id).in_(_RECIPIENTS),
    )
    .with_for_update(nowait=True),
    _SettleRow,
)
