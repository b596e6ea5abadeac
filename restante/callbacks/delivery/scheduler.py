"""Find the callbacks that have something to send, and lease them to a relay.

A lease is a generation number in the callback's row. Its holder may send until another relay takes
the next lease, a delivery fails, or an administrator or the agent changes the callback.

A relay has a fixed number of slots for leases. Degraded receivers and single tenants can each use
only some of them, so neither can starve the others.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Protocol, TypeVar

from sqlalchemy import bindparam, select, update
from sqlalchemy.orm import Session

from restante.callbacks.access import list_callback_projects, load_active_agents
from restante.callbacks.delivery import circuit_breaker
from restante.models.callbacks import Callback, CallbackMode, CallbackStatus, Circuit
from restante.notifications.tailer import SweepResult, sweep_inboxes
from restante.storage.clock import database_now
from restante.storage.loading import load_detached
from restante.storage.tenant_status import not_suspended

MAX_LEASES = 256
MAX_DEGRADED_LEASES = 192
MAX_TENANT_LEASES = 128
MAX_TENANT_DEGRADED_LEASES = 96
"""A tenant with this many leases keeps its remaining slots for healthy receivers."""


class LeaseCandidate(Protocol):
    """A callback that needs or occupies a slot."""

    @property
    def tenant_id(self) -> bytes:
        """Return the id of the callback's tenant."""

    @property
    def degraded(self) -> bool:
        """Return whether the receiver is failing or slow."""


T = TypeVar("T", bound=LeaseCandidate)


@dataclass(frozen=True, slots=True)
class Capacity:
    """A relay's remaining capacity.

    Attributes:
        free: The number of leases that can start now.
        free_degraded: How many of those may go to degraded receivers.
        by_tenant: The number of running leases, by tenant id.
    """

    free: int = MAX_LEASES
    free_degraded: int = MAX_DEGRADED_LEASES
    by_tenant: Mapping[bytes, int] = field(default_factory=dict)

    @classmethod
    def from_running(cls, running: Iterable[LeaseCandidate]) -> Capacity:
        """Return the capacity that the running leases leave."""
        leases = list(running)
        return cls(
            MAX_LEASES - len(leases),
            MAX_DEGRADED_LEASES - sum(lease.degraded for lease in leases),
            Counter(lease.tenant_id for lease in leases),
        )

    def choose(self, candidates: Sequence[T]) -> tuple[list[T], list[T]]:
        """Choose the candidates to lease now, taking tenants in round-robin order.

        Returns:
            The chosen candidates, and those over the share of their tenant or of degraded
            receivers. The rest keep their position in the queue.
        """
        chosen: list[T] = []
        over_share: list[T] = []
        free_degraded = self.free_degraded
        for lease in self._round_robin(candidates):
            running = self.by_tenant.get(lease.tenant_id, 0)
            tenant_total = running + sum(other.tenant_id == lease.tenant_id for other in chosen)
            share = MAX_TENANT_DEGRADED_LEASES if lease.degraded else MAX_TENANT_LEASES
            if tenant_total >= share or (lease.degraded and free_degraded <= 0):
                over_share.append(lease)
            elif len(chosen) < self.free:
                chosen.append(lease)
                free_degraded -= lease.degraded
        return chosen, over_share

    def _round_robin(self, candidates: Sequence[T]) -> list[T]:
        """Order candidates round-robin by tenant. Tenants with running leases come later."""
        counts = dict(self.by_tenant)
        ranked = []
        for lease in candidates:
            rank = counts[lease.tenant_id] = counts.get(lease.tenant_id, 0) + 1
            ranked.append((rank, lease))
        return [lease for _, lease in sorted(ranked, key=lambda pair: pair[0])]


LEASE_DURATION = timedelta(seconds=60)
"""How long a relay has a callback to itself. If the relay dies, another takes over after this."""
IDLE_DELAY = timedelta(seconds=1)
UNAUTHORIZED_DELAY = timedelta(seconds=30)
RENOTIFY_INTERVAL = timedelta(seconds=60)
"""How long after the last notification a `notify` callback is reminded of claimable events."""
SCAN_LIMIT = 200


@dataclass(frozen=True, slots=True)
class CallbackLease:
    """A relay's lease on a callback that has something to send.

    Attributes:
        generation: The lease's number, which matches the row's `lease_generation` while it is
            current.
        head: The inbox's highest sequence number when the lease was taken.
        concurrency: The number of parallel deliveries to start with.
        degraded: Whether the receiver is failing or slow.
    """

    callback: Callback
    generation: int
    head: int
    concurrency: int
    circuit: Circuit
    degraded: bool

    @property
    def tenant_id(self) -> bytes:
        """Return the id of the callback's tenant."""
        return self.callback.tenant_id


@dataclass(frozen=True, slots=True)
class AcquiredLeases:
    """The leases that were acquired.

    Attributes:
        has_more: Whether more callbacks may be due.
        is_crowded: Whether a callback with work got no slot.
    """

    leases: list[CallbackLease]
    has_more: bool
    is_crowded: bool = False


def lease_callbacks(session: Session, capacity: Capacity) -> AcquiredLeases:
    """Lease due callbacks as far as `capacity` allows."""
    now = database_now(session)
    ids = session.scalars(_LOCK_DUE, {"now": now, "limit": SCAN_LIMIT}).all()
    if not ids:
        return AcquiredLeases([], has_more=False)
    due = load_detached(session, _CALLBACKS_BY_ID, {"ids": ids})
    agents = load_active_agents(session, {hook.agent_id for hook in due})
    allowed = {hook: list_callback_projects(agents.get(hook.agent_id), hook) for hook in due}
    pairs = {hook: [(hook.agent_id, project.id) for project in allowed[hook]] for hook in due}
    backlogs = sweep_inboxes(session, set().union(*pairs.values()))
    idle, unauthorized, candidates = [], [], []
    for hook in due:
        hook_backlogs = [backlogs[pair] for pair in pairs[hook] if pair in backlogs]
        if not hook_backlogs:
            unauthorized.append(hook.id)
        elif _has_work(hook, hook_backlogs, now):
            candidates.append(_build_lease(hook, hook_backlogs[0].head))
        elif len(ids) == SCAN_LIMIT:  # Otherwise it blocks no other, so save the write.
            idle.append(hook.id)
    chosen, over_share = capacity.choose(candidates)
    # Postpone callbacks that are over their share, so that they do not block the queue.
    _set_due(session, idle + [lease.callback.id for lease in over_share], now + IDLE_DELAY)
    _set_due(session, unauthorized, now + UNAUTHORIZED_DELAY)
    for circuit in Circuit:
        in_state = [lease.callback.id for lease in chosen if lease.circuit is circuit]
        values = {"lease_generation": Callback.lease_generation + 1, "circuit": circuit}
        _set_due(session, in_state, now + LEASE_DURATION, **values)
    has_more = len(ids) == SCAN_LIMIT and len(chosen) < capacity.free
    return AcquiredLeases(chosen, has_more, is_crowded=len(chosen) < len(candidates))


def renew_lease(session: Session, lease: CallbackLease) -> None:
    """Extend a lease to `LEASE_DURATION` from now, if it is still current."""
    if is_current(session, lease, locked=True):
        _set_due(session, [lease.callback.id], database_now(session) + LEASE_DURATION)


def is_current(session: Session, lease: CallbackLease, *, locked: bool = False) -> bool:
    """Return whether the callback is still active and the lease is still its latest."""
    query = _LEASED_ID.with_for_update() if locked else _LEASED_ID
    return session.scalar(query, _bind_lease(lease)) is not None


def find_leased_callback(session: Session, lease: CallbackLease) -> Callback | None:
    """Reload a lease's callback, or return None if the lease is no longer current."""
    return session.scalar(_LEASED, _bind_lease(lease))


def _bind_lease(lease: CallbackLease) -> dict[str, Any]:
    return {"callback": lease.callback.id, "generation": lease.generation}


def _build_lease(hook: Callback, head: int) -> CallbackLease:
    last_seconds = None if hook.last_duration_ms is None else hook.last_duration_ms / 1000
    degraded = circuit_breaker.is_degraded(hook.circuit, last_seconds)
    circuit = circuit_breaker.CIRCUIT_TRANSITIONS[hook.circuit, circuit_breaker.CircuitEvent.LEASED]
    return CallbackLease(hook, hook.lease_generation + 1, head, hook.concurrency, circuit, degraded)


def _has_work(hook: Callback, backlogs: Sequence[SweepResult], now: datetime) -> bool:
    if not any(backlog.has_work for backlog in backlogs):
        return False
    if hook.mode is CallbackMode.DELIVER:
        return True
    notified = hook.notified_cursor
    newer = notified is None or backlogs[0].head > notified
    return newer or hook.delivered_at is None or hook.delivered_at <= now - RENOTIFY_INTERVAL


def _set_due(session: Session, ids: Sequence[bytes], due_at: datetime, **values: Any) -> None:
    if ids:
        is_active = Callback.callback_id.in_(ids), Callback.status == CallbackStatus.ACTIVE
        session.execute(update(Callback).where(*is_active).values(due_at=due_at, **values))


# These run every second while a callback is active, so they are built only once.
_IDS: Any = bindparam("ids", expanding=True)
_LOCK_DUE = (
    select(Callback.callback_id)
    .where(
        Callback.due_at <= bindparam("now"),
        not_suspended(Callback),
    )
    .order_by(Callback.due_at)
    .limit(bindparam("limit"))
    .with_for_update(skip_locked=True)
)
_CALLBACKS_BY_ID = select(Callback).where(Callback.callback_id.in_(_IDS)).order_by(Callback.due_at)
_LEASED = select(Callback).where(
    Callback.callback_id == bindparam("callback"),
    Callback.lease_generation == bindparam("generation"),
    Callback.status == CallbackStatus.ACTIVE,
    not_suspended(Callback),
)
_LEASED_ID = _LEASED.with_only_columns(Callback.callback_id)
