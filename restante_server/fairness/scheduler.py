"""Decide when each request may use memory, the processor and a database connection.

Every request has a `Ticket` that names its tenant. With it, the request

1. reserves memory for a large body before reading it,
2. waits for a turn in one of its tenant's lanes before parsing or querying, and
3. takes its connections from a pool that no tenant or principal can use up.

A request gives up its turn while it waits for its client, a notification or another server.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Hashable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from functools import partial

from restante.cache import LRUCache
from restante.context import PAGE_BYTES
from restante.errors import Overloaded
from restante_server.fairness.cpu import CpuMeter, CpuUsage
from restante_server.fairness.lanes import Lane, LaneKind
from restante_server.fairness.load import LoadTable, find_row
from restante_server.fairness.semaphore import FairSemaphore, Owner

MAX_WAIT_SECONDS = 10.0
"""The longest wait for memory and for a turn together, before jitter."""
MAX_WAIT_JITTER = 0.3
"""The fraction by which a wait may be longer. A flood would otherwise time out and return at once."""
CONNECTION_WAIT_SECONDS = 1.0
LARGE_BYTES = 64 * 1024
"""The size above which a body counts against the memory budget, and its request is bulk work."""
BUDGET_BODIES = 12
"""The memory budget for large bodies, in multiples of the largest request body."""
BULK_CPU_SECONDS = 0.015
"""The CPU time from which a principal's next request to the same route is bulk work."""
BYTES_PER_CPU_SECOND = 32 * 1024 * 1024
"""Converts the size of a response to CPU time, because it is sent after the request has ended."""
REST_PER_STALL_SECOND = 200
"""A paced lane may stall the process for 0.5% of the time, which leaves the 99th percentile alone."""
REST_PER_BYTE = 1 / (1024 * 1024)
"""A paced lane may write 1 MiB per second, because a large commit delays all other commits."""
REST_PER_BULK_DATABASE_SECOND = 10
"""A long transaction cannot be sliced, and competes with all others for the database's disk."""
OVERHEAD_CPU_SECONDS = 0.0005
"""The cost of a request that its ticket does not see, such as parsing the headers."""
MAX_REMEMBERED_COSTS = 20_000

SLICE_SECONDS = 0.01
PACED_SLICE_SECONDS = 0.001
PACED_PAUSE_SECONDS = 0.002

_TOO_BUSY = (
    "The request waited too long behind other requests of the same tenant. Send fewer or smaller "
    "requests at the same time, and retry after the time in Retry-After."
)

Acquire = Callable[..., bool]
"""Takes a `timeout` in seconds, and returns whether it got the resource in that time."""

current_ticket: ContextVar[Ticket | None] = ContextVar("ticket", default=None)
"""The ticket of the request that is being served. Background jobs have none."""


def use_connection() -> AbstractContextManager[None]:
    """Hold a connection for the current request, if there is one. This is `Database.gate`."""
    ticket = current_ticket.get()
    return nullcontext() if ticket is None else ticket.use_connection()


def end_turn() -> None:
    """Give up the current request's turn before a long wait. Its next transaction takes a new one."""
    if (ticket := current_ticket.get()) is not None:
        ticket.end_turn()


def join_group() -> Hashable:
    """Wait for the current request's turn, and return the key of those it may share a commit with."""
    ticket = current_ticket.get()
    if ticket is None:
        return None
    ticket.take_turn()
    return ticket.owner.tenant, ticket.kind is LaneKind.BULK


class Scheduler:
    """The resources that the requests of one process share.

    Args:
        connections: The size of the connection pool.
        max_body_bytes: The size of the largest request body.
        share: The fraction of the time for which each lane of a heavy tenant may run.
        on_wait: Called after a wait with the resource, the seconds and whether it was granted.
        is_exclusive: Whether a transaction blocks all others, as on SQLite.
        clock: Returns monotonic seconds.
    """

    def __init__(
        self,
        *,
        connections: int,
        max_body_bytes: int,
        share: float,
        on_wait: Callable[[str, float, bool], None],
        is_exclusive: bool = False,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.connections = FairSemaphore(1 if is_exclusive else connections)
        self.memory = FairSemaphore(BUDGET_BODIES * max(max_body_bytes, PAGE_BYTES))
        self.loads = LoadTable()
        self.cpu = CpuMeter()
        self.costs: LRUCache[Hashable, float] = LRUCache(MAX_REMEMBERED_COSTS)
        self.is_exclusive, self.clock = is_exclusive, clock
        self._share, self._on_wait = share, on_wait
        self._paused_until = 0.0
        self._yielding = threading.Lock()
        self._lanes: dict[tuple[bytes, LaneKind], Lane] = {}

    def get_lane(self, tenant: bytes, kind: LaneKind) -> Lane:
        """Return one of a tenant's lanes."""
        key = tenant, kind
        return self._lanes.get(key) or self._lanes.setdefault(
            key, Lane(kind.value, self.loads, find_row(tenant), self._share, self.clock)
        )

    def mark_active(self, tenant: bytes) -> None:
        """Record a tenant's request, for which much heavier tenants make room from now on."""
        self.loads.mark_active(find_row(tenant), self.clock())

    def wait_for(self, resource: str, acquire: Acquire, timeout: float) -> bool:
        """Call a function that may wait, report the wait, and return the function's result."""
        started_at = self.clock()
        granted = acquire(timeout=timeout)
        self._on_wait(resource, self.clock() - started_at, granted)
        return granted

    def give_way(self, yield_until_idle: Callable[[], None]) -> None:
        """Let other greenlets run if the caller has used up its time slice. See `cooperation`."""
        if not self.cpu.has_run_for(PACED_SLICE_SECONDS):
            return
        ticket = current_ticket.get()
        # Work outside a turn is background work or a transfer, and is in no hurry.
        if ticket is None or not ticket.is_running or ticket.lane.is_paced():
            # Each caller gets its own time to continue, so that their slices never add up.
            now = self.clock()
            self._paused_until = max(self._paused_until, now) + PACED_PAUSE_SECONDS
            time.sleep(self._paused_until - now)
        elif self.cpu.has_run_for(SLICE_SECONDS):
            with self._yielding:  # Others then run after every slice, not after every round.
                yield_until_idle()


class Ticket:
    """One request's place in the scheduler. Call `close` at the end of the request.

    Args:
        scheduler: The process's scheduler.
        owner: The tenant and principal, or `ANONYMOUS` and a client address.
        route: Requests of one owner to one route are expected to cost about the same.
        kind: The lane to use, unless the request turns out to be bulk work.
        bulk_seconds: The CPU time from which the owner's next request to the route is bulk work.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        owner: Owner,
        route: Hashable,
        kind: LaneKind = LaneKind.NORMAL,
        bulk_seconds: float = BULK_CPU_SECONDS,
    ) -> None:
        self._scheduler, self.owner, self.kind = scheduler, owner, kind
        self._cost_key = owner, route
        may_be_bulk = kind in (LaneKind.NORMAL, LaneKind.SETTLE)
        self._expected_cost = (scheduler.costs.get(self._cost_key) or 0.0) if may_be_bulk else 0.0
        self._may_be_bulk, self._bulk_seconds = may_be_bulk, bulk_seconds
        if self._expected_cost >= bulk_seconds and kind is LaneKind.NORMAL:
            self.kind = LaneKind.BULK
        self.lane = scheduler.get_lane(owner.tenant, self.kind)
        self.group_size = 1  # The leader of a group commit does the work of several requests.
        self.has_had_turn = self.is_running = self._is_refused = False
        self._body_bytes = self._page_bytes = self._unpaid_bytes = 0
        self._cost = self._database_seconds = 0.0
        self._patience_seconds = MAX_WAIT_SECONDS
        self._usage: CpuUsage = scheduler.cpu.read()

    def take_turn(self) -> None:
        """Wait until the request may run, unless it is running. Raises Overloaded."""
        if self.is_running or self._is_refused:
            return
        if self.kind is LaneKind.BULK and not self._body_bytes:  # The response may be large.
            self._page_bytes = self._reserve(PAGE_BYTES)
        if not self.lane.try_start():
            self._wait(self.kind.value.label, partial(self.lane.wait_to_start, self.owner))
        self._patience_seconds = MAX_WAIT_SECONDS
        self.has_had_turn = self.is_running = True

    def end_turn(self, penalty_seconds: float = 0.0) -> None:
        """Let the next request run, and charge the lane for what this one has used."""
        if self._page_bytes:
            self._scheduler.memory.release(self.owner, self._page_bytes)
            self._page_bytes = 0
        if not self.is_running:
            return
        before, usage = self._usage, self._scheduler.cpu.read()
        stall_seconds = usage.stall_seconds - before.stall_seconds
        if self._scheduler.is_exclusive:
            stall_seconds = max(stall_seconds, self._database_seconds)
        self._cost = max(self._cost, (usage.seconds - before.seconds) / self.group_size)
        rest = stall_seconds * REST_PER_STALL_SECOND + self._unpaid_bytes * REST_PER_BYTE
        rest += self._database_seconds * REST_PER_BULK_DATABASE_SECOND
        self._usage, self._database_seconds, self._unpaid_bytes = usage, 0.0, 0
        self.is_running = False
        self.lane.finish(
            usage.seconds - before.seconds + OVERHEAD_CPU_SECONDS, rest + penalty_seconds
        )

    def read_body(self, read: Callable[[], bytes], max_bytes: int) -> bytes:
        """Call `read` without a turn, so that a slow client delays nobody, then take a turn.

        Raises:
            Overloaded: The request got no memory for up to `max_bytes`, or no turn.
        """
        self.end_turn()
        reserved = self._reserve(max_bytes) if max_bytes > LARGE_BYTES else 0
        kept = 0
        try:
            body = read()
            kept = min(len(body), reserved) if len(body) > LARGE_BYTES else 0
        finally:
            self._body_bytes += kept
            if reserved > kept:
                self._scheduler.memory.release(self.owner, reserved - kept)
        self._unpaid_bytes = len(body)
        if kept and self._may_be_bulk:
            self.kind = LaneKind.BULK
            self.lane = self._scheduler.get_lane(self.owner.tenant, self.kind)
        self.take_turn()
        return body

    @contextmanager
    def use_connection(self) -> Iterator[None]:
        """Hold one of the process's database connections. Raises Overloaded."""
        self.take_turn()
        scheduler = self._scheduler
        # Each lane counts as a member, so a principal can settle while its other requests are stuck.
        owner = Owner(self.owner.tenant, (self.owner.member, self.kind))
        acquire = partial(scheduler.connections.acquire, owner)
        if not scheduler.wait_for("connection", acquire, CONNECTION_WAIT_SECONDS):
            raise Overloaded
        started_at = scheduler.clock()
        try:
            yield
        finally:
            scheduler.connections.release(owner)
            if self.kind is LaneKind.BULK:
                self._database_seconds += scheduler.clock() - started_at

    def record_write(self, size: int) -> None:
        """Charge for storing `size` bytes, if that is more than the request's body."""
        self._unpaid_bytes = max(self._unpaid_bytes, size)
        self._cost = max(self._cost, size / BYTES_PER_CPU_SECOND)

    def close(self, response_bytes: int = 0) -> None:
        """Release everything that the request holds, and remember what it has cost."""
        self.end_turn()
        if self._body_bytes:
            # A large body is recognized by its size, and says nothing about the next request.
            self._scheduler.memory.release(self.owner, self._body_bytes)
        elif self._may_be_bulk and not self._is_refused:
            self._remember_cost(self._cost + response_bytes / BYTES_PER_CPU_SECOND)

    def _remember_cost(self, cost: float) -> None:
        # The estimate falls gradually, so that a cheap request does not hide the next costly one.
        if (cost := max(cost, self._expected_cost / 2)) >= self._bulk_seconds:
            self._scheduler.costs.put(self._cost_key, cost)
        elif self._expected_cost:
            self._scheduler.costs.discard(self._cost_key)

    def _reserve(self, size: int) -> int:
        self._wait("memory", partial(self._scheduler.memory.acquire, self.owner, size))
        return size

    def _wait(self, resource: str, acquire: Acquire) -> None:
        started_at = self._scheduler.clock()
        timeout = self._patience_seconds * random.uniform(1, 1 + MAX_WAIT_JITTER)  # noqa: S311 - jitter
        if not self._scheduler.wait_for(resource, acquire, timeout):
            self._is_refused = True  # The error handlers must not wait again.
            raise Overloaded(_TOO_BUSY)
        self._patience_seconds -= min(self._scheduler.clock() - started_at, self._patience_seconds)
