"""Lock events for settling, so that the fence can tell whether the caller still holds them.

`lifecycle.check_fence` decides with a time that must not predate any wait for a lock. The first
attempt locks with NOWAIT, so it cannot deadlock and can read the clock in the same statement. If a
row is already locked, the transaction is retried. The retry waits for its locks in the standard
order (ordering keys, then events in ascending order) and reads the clock afterwards.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from sqlalchemy import bindparam, case, exists, or_
from sqlalchemy.orm import Session

from restante.errors import NotFound
from restante.inbox.events import rows
from restante.inbox.events.indexes import without_index
from restante.inbox.events.page_size import CONTENT_COLUMNS
from restante.inbox.state import locks, ordering
from restante.lifecycle import ClaimEnd, LockedEvent, State
from restante.models.inbox import EventContent, InboxEvent, InboxOutage
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import clock_offset, database_now
from restante.storage.statements import CompiledStatement
from restante.storage.transaction import retry_count


def lock_for_settle(
    session: Session, callers: Mapping[bytes, Principal], *, only_acks: bool
) -> locks.LockedEvents:
    """Lock events and their ordering keys.

    Args:
        session: The open transaction. On its first attempt, keys that are locked are left out.
        callers: The agent that settles each event, by event id. An event is left out unless it is
            in that agent's inbox, in a project that the agent may claim in.
        only_acks: Whether the rows need only the columns for an ack.
    """
    if retry_count(session):
        return locks.lock_events(session, _own(locks.locate_events(session, callers), callers))
    recipient_ids = list({agent.id for agent in callers.values()})
    values = {"recipients": recipient_ids, "events": sorted(callers)}
    found = _LOCK_FOR_ACKS.rows(session, values) if only_acks else ()
    if not only_acks or [row for row in found if row.is_unusual]:
        found = _LOCK.rows(session, values)
    now = found[0].read_at + clock_offset(session) if found else database_now(session)
    own = _own(found, callers)
    keys = ordering.lock_keys(session, ordering.key_ids(own), skip_locked=True)
    has_outage = any(row.has_outage for row in found[:1])
    return locks.LockedEvents({row.event_id: row for row in own}, keys, now, has_outage)


def get_own_event(
    session: Session, agent: Principal, event_id: bytes, without: tuple[str, ...] = CONTENT_COLUMNS
) -> rows.LocatedEvent:
    """Find an event in any table, without a lock and without the columns in `without`.

    Raises:
        NotFound: The event is not the agent's, or the agent may not claim in its project.
    """
    event = rows.get_event(session, event_id, without=without)
    if not _own([event], {event_id: agent}):
        raise NotFound
    return event


def _own(events: Iterable[Any], callers: Mapping[bytes, Principal]) -> list[Any]:
    """Return the events that their callers may settle."""
    own, caller, allowed = [], None, set()
    for event in events:
        if (agent := callers[event.event_id]) is not caller:
            projects = agent.allowed_projects(ScopeAction.CLAIM)
            caller, allowed = agent, {(agent.id, project.id) for project in projects}
        if (event.recipient_id, event.project_id) in allowed:
            own.append(event)
    return own


def _compile_lock(row_type: type[LockedEvent], **replaced: Any) -> CompiledStatement[Any]:
    columns = locks.columns_of(row_type, **replaced)
    query = rows.join_content(rows.select_by_event_id(*columns)).where(
        InboxEvent.event_id.in_(bindparam("events", expanding=True)),
        without_index(InboxEvent.recipient_id).in_(_RECIPIENTS),
    )
    return CompiledStatement(query.with_for_update(nowait=True), row_type)


_RECIPIENTS = bindparam("recipients", expanding=True, type_=InboxEvent.recipient_id.type)
# This is evaluated once, and takes no lock.
_HAS_OUTAGE = exists().where(InboxOutage.recipient_id.in_(_RECIPIENTS))
_LOCK = _compile_lock(locks.narrow_row(*LockedEvent._fields, "has_outage"), has_outage=_HAS_OUTAGE)
_USUAL = {
    "state": State.CLAIMED.value,
    "claim_ended_by": ClaimEnd.NONE.value,
    "cancel_requested": False,
    "claim_only": False,
    "has_task": False,
}
"""The values of most acknowledged events. If an event differs, `_LOCK` reads the rows again."""
_IS_UNUSUAL = or_(
    _HAS_OUTAGE, *(InboxEvent.__table__.c[name] != value for name, value in _USUAL.items())
)
_LOCK_FOR_ACKS = _compile_lock(
    locks.narrow_row(
        "key_hash",
        "ordering_sequence",
        "options",
        "envelope",
        "is_unusual",
        has_outage=False,
        **_USUAL,
    ),
    is_unusual=case((_IS_UNUSUAL, 1)),  # The driver parses NULL faster than 0.
    # Only a delivery report needs the envelope.
    envelope=case((EventContent.options.is_not(None), EventContent.envelope)),
)
