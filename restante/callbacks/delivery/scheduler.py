"""Find the callbacks that have something to send, and lease them.

A lease is a generation number in the callback's row. Its holder may send until it ends the lease,
another dispatcher takes over an expired one, or an administrator or the agent changes the callback.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from sqlalchemy import LargeBinary, bindparam, cast, func, select, update
from sqlalchemy.orm import Session

from restante.callbacks.access import list_callback_projects, load_active_agents
from restante.callbacks.delivery.capacity import Capacity
from restante.context import context
from restante.inbox.events import indexes
from restante.models.accounts import Client
from restante.models.callbacks import Callback, CallbackMode
from restante.models.inbox import InboxEvent, LeaseEntry
from restante.notifications.tailer import SweepResult, sweep_inboxes
from restante.permissions.principal import Principal
from restante.storage.clock import database_now
from restante.storage.loading import change_rows, load_detached
from restante.storage.statements import CompiledStatement
from restante.storage.tenant_status import not_suspended

LEASE_DURATION = timedelta(seconds=60)
"""How long a dispatcher has a callback to itself. If it dies, another takes over after this."""
NOTIFY_INTERVAL = timedelta(seconds=1)
"""The shortest time between two notifications, so that one covers a burst of events."""
RENOTIFY_INTERVAL = timedelta(seconds=50)
"""How long after the last notification a `notify` callback is reminded of claimable events."""
SLOW_MILLISECONDS = 2_000


@dataclass(frozen=True, slots=True)
class CallbackLease:
    """A lease on a callback. It is current while `generation` equals the row's `lease_generation`."""

    callback: Callback
    generation: int

    @property
    def tenant_id(self) -> bytes:
        """Return the id of the callback's tenant."""
        return self.callback.tenant_id

    @property
    def degraded(self) -> bool:
        """Return whether the receiver was failing or slow when the lease started."""
        hook = self.callback
        return hook.failures > 0 or (hook.last_duration_ms or 0) >= SLOW_MILLISECONDS


class ActiveCallback(NamedTuple):
    """An active callback, and the time from which it can be leased."""

    callback_id: bytes
    agent_id: bytes
    due_at: datetime | None


class ReadyCallback(NamedTuple):
    """A callback that has a challenge or events to send. `head` is None if it has no events."""

    hook: Callback
    project_ids: set[bytes]
    head: int | None


class LeaseResult(NamedTuple):
    """The new leases, and the callbacks that have work but got none.

    Attributes:
        without_slot: The callbacks for which the dispatcher has no capacity.
        full_ids: The callbacks that can claim nothing until an event in progress ends.
    """

    leases: list[CallbackLease]
    without_slot: list[Callback]
    full_ids: set[bytes]


def list_active(session: Session) -> list[ActiveCallback]:
    """Return all active callbacks. `due_at` is None for those that are leased or have to wait."""
    if not (rows := _ACTIVE.rows(session, {})):
        return []
    now = database_now(session)
    return [ActiveCallback(id_, agent, at if at <= now else None) for id_, agent, at in rows]


def lease_callbacks(
    session: Session, callback_ids: Sequence[bytes], capacity: Capacity
) -> LeaseResult:
    """Lease those of the callbacks that are due and can send, as far as `capacity` allows."""
    now = database_now(session)
    due = load_detached(session, _DUE, {"ids": callback_ids, "now": now})
    ready, full_ids = list_ready(session, due, now)
    candidates = [CallbackLease(each.hook, each.hook.lease_generation + 1) for each in ready]
    chosen, leases = set(capacity.choose(candidates)), []
    for lease in sorted(chosen, key=lambda lease: lease.callback.id):
        values = {"callback": lease.callback.id, "generation": lease.generation - 1}
        if change_rows(session, _TAKE, {**values, "end": now + LEASE_DURATION}):
            leases.append(lease)
    without_slot = [lease.callback for lease in candidates if lease not in chosen]
    return LeaseResult(leases, without_slot, full_ids)


def list_ready(
    session: Session, due: Sequence[Callback], now: datetime
) -> tuple[list[ReadyCallback], set[bytes]]:
    """Return those of the due callbacks that can send, and the ids of those at a `max_in_flight`."""
    agents = load_active_agents(session, {hook.agent_id for hook in due})
    heads = load_backlog_heads(session, due, agents, now)
    claiming = [hook for hook in due if hook.id in heads and hook.mode is CallbackMode.DELIVER]
    paused_ids, full_ids = _list_unable_to_claim(session, claiming, now)
    ready_ids = heads.keys() - paused_ids - full_ids
    ready = [
        ReadyCallback(hook, {project.id for project in projects}, heads.get(hook.id))
        for hook in due
        if (hook.id in ready_ids or hook.is_paused)
        and (projects := list_callback_projects(agents.get(hook.agent_id), hook))
    ]
    return ready, full_ids


def end_lease(hook: Callback, now: datetime) -> None:
    """Fence the holder of an active callback's lease, and set when the next lease can start."""
    hook.lease_generation += 1
    if hook.retry_at is not None and hook.retry_at > now:
        hook.due_at = hook.retry_at
    else:
        hook.due_at = now + NOTIFY_INTERVAL if hook.mode is CallbackMode.NOTIFY else now


def count_free_places(session: Session, hook: Callback, now: datetime) -> int:
    """Return how many more events a callback may hold. An event that got 202 keeps its place."""
    values = {"agent": hook.agent_id, "name": hook.consumer.encode(), "now": now}
    ((held,),) = _COUNT_HELD.rows(session, values)
    return hook.max_in_flight - int(held)


def _list_unable_to_claim(
    session: Session, hooks: Sequence[Callback], now: datetime
) -> tuple[set[bytes], set[bytes]]:
    """Return the ids of the callbacks whose inbox is paused, and of those at a `max_in_flight`."""
    paused_ids, full_ids = set[bytes](), set[bytes]()
    if not hooks:
        return paused_ids, full_ids
    values = {"ids": sorted({hook.agent_id for hook in hooks}), "now": now}
    agents = {row.principal_id: row for row in session.execute(_AGENT_LIMITS, values)}
    server_limit = context(session).limits.max_in_flight
    for hook in hooks:
        agent = agents[hook.agent_id]
        is_agent_full = agent.in_flight >= min(agent.max_in_flight or server_limit, server_limit)
        if agent.paused:
            paused_ids.add(hook.id)
        elif is_agent_full or (agent.in_flight and count_free_places(session, hook, now) <= 0):
            full_ids.add(hook.id)
    return paused_ids, full_ids


def load_backlog_heads(
    session: Session, hooks: Sequence[Callback], agents: Mapping[bytes, Principal], now: datetime
) -> dict[bytes, int]:
    """Return the inbox's highest sequence number for each callback with something to send, by id."""
    pairs = [
        (hook, (hook.agent_id, project.id))
        for hook in hooks
        for project in list_callback_projects(agents.get(hook.agent_id), hook)
    ]
    backlogs = sweep_inboxes(session, {pair for _, pair in pairs})
    return {
        hook.id: backlogs[pair].head
        for hook, pair in pairs
        if pair in backlogs and _has_work(hook, backlogs[pair], now)
    }


def _has_work(hook: Callback, backlog: SweepResult, now: datetime) -> bool:
    if hook.mode is CallbackMode.DELIVER or not backlog.has_work:
        return backlog.has_work
    is_newer = hook.notified_cursor is None or backlog.head > hook.notified_cursor
    return is_newer or hook.delivered_at is None or hook.delivered_at <= now - RENOTIFY_INTERVAL


def is_current(session: Session, lease: CallbackLease, *, locked: bool = False) -> bool:
    """Return whether the callback is still active and the lease is still its latest."""
    return bool((_LOCK_LEASED_ID if locked else _READ_LEASED_ID).rows(session, _bind_lease(lease)))


def find_leased_callback(session: Session, lease: CallbackLease) -> Callback | None:
    """Load a detached copy of a lease's callback, or return None if the lease is no longer current."""
    return next(iter(load_detached(session, _LEASED, _bind_lease(lease))), None)


def _bind_lease(lease: CallbackLease) -> dict[str, Any]:
    return {"callback": lease.callback.id, "generation": lease.generation}


_IS_HELD = LeaseEntry.due_at > bindparam("now")
_COUNT_HELD = CompiledStatement(
    indexes.select_events(LeaseEntry.__table__, func.count()).where(
        LeaseEntry.recipient_id == bindparam("agent"),
        _IS_HELD,
        cast(InboxEvent.consumer, LargeBinary) == bindparam("name"),
    )
)
_IN_FLIGHT = select(func.count()).where(LeaseEntry.recipient_id == Client.principal_id, _IS_HELD)
_AGENT_LIMITS = select(
    Client.principal_id, Client.paused, Client.max_in_flight, _IN_FLIGHT.label("in_flight")
).where(Client.principal_id.in_(bindparam("ids", expanding=True)))
_IS_ACTIVE = Callback.due_at.is_not(None)
_ACTIVE = CompiledStatement(
    select(Callback.callback_id, Callback.agent_id, Callback.due_at).where(_IS_ACTIVE)
)
_DUE = (
    select(Callback)
    .where(Callback.callback_id.in_(bindparam("ids", expanding=True)))
    .where(Callback.due_at <= bindparam("now"), not_suspended(Callback))
    .order_by(Callback.due_at)
)
_HAS_GENERATION = (
    Callback.callback_id == bindparam("callback"),
    Callback.lease_generation == bindparam("generation"),
    _IS_ACTIVE,
)
_TAKE = (
    update(Callback)
    .where(*_HAS_GENERATION)
    .values(lease_generation=Callback.lease_generation + 1, due_at=bindparam("end"))
)
_LEASED = select(Callback).where(*_HAS_GENERATION, not_suspended(Callback))
_LEASED_ID = _LEASED.with_only_columns(Callback.callback_id)
_READ_LEASED_ID = CompiledStatement(_LEASED_ID)
_LOCK_LEASED_ID = CompiledStatement(_LEASED_ID.with_for_update())
