"""A semaphore that no tenant, and no member of a tenant, can use up."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from restante.errors import Overloaded

ANONYMOUS = b"anonymous"
"""The stand-in tenant of all callers that are not authenticated."""


class Owner(NamedTuple):
    """The holder of a resource: a tenant, and a member of it such as a principal."""

    tenant: bytes
    member: Hashable


@dataclass(slots=True, eq=False)
class _Waiter:
    amount: int
    granted: threading.Event = field(default_factory=threading.Event)


class FairSemaphore:
    """Units of a resource, such as connections or bytes, that are handed out fairly.

    The last fifth is reserved for tenants that hold less than a fifth. The tenth before that is
    reserved for members that hold less than a tenth. Free units go to the waiting tenant that holds
    the fewest. Tenants that hold equally many take turns, and so do the members of a tenant.
    `ANONYMOUS` never holds more than a third.

    Args:
        capacity: The number of units.
        get_share: Returns the number of units from which a tenant gets no more, even if some are free.
    """

    def __init__(self, capacity: int, get_share: Callable[[bytes], float] = lambda _: inf) -> None:
        self.capacity, self._get_share = capacity, get_share
        self._mutex = threading.Lock()
        self._used = 0
        self._held: dict[bytes | Owner, int] = {}
        self._waiting: dict[bytes, dict[Owner, deque[_Waiter]]] = {}

    def count_waiting(self, tenant: bytes) -> int:
        """Return how many calls for this tenant wait in `acquire`."""
        with self._mutex:
            return sum(map(len, self._waiting.get(tenant, {}).values()))

    def find_served_tenants(self) -> set[bytes]:
        """Return the tenants that hold units and wait for none."""
        with self._mutex:
            return {key for key in self._held if isinstance(key, bytes)} - self._waiting.keys()

    def is_waiting(self, owner: Owner) -> bool:
        """Return whether a call for this owner waits in `acquire`."""
        return owner in self._waiting.get(owner.tenant, ())

    def acquire(self, owner: Owner, amount: int = 1, *, timeout: float) -> bool:
        """Take `amount` units. Return False if they were not granted within `timeout` seconds."""
        with self._mutex:
            is_next = self._is_below_share(owner.tenant) and not self.is_waiting(owner)
            if is_next and self._may_take(owner, amount):
                self._add(owner, amount)
                return True
            if not timeout:
                return False
            waiter = _Waiter(amount)
            self._waiting.setdefault(owner.tenant, {}).setdefault(owner, deque()).append(waiter)
        try:
            waiter.granted.wait(timeout)
        except BaseException:
            if self._stop_waiting(owner, waiter):
                self.release(owner, amount)
            raise
        return self._stop_waiting(owner, waiter)

    @contextmanager
    def hold(self, owner: Owner, *, timeout: float, message: str) -> Iterator[None]:
        """Hold one unit during a block, or raise Overloaded with `message` after `timeout` seconds."""
        if not self.acquire(owner, timeout=timeout):
            raise Overloaded(message)
        try:
            yield
        finally:
            self.release(owner)

    def force(self, owner: Owner, amount: int) -> None:
        """Take units that are in use already, even beyond the capacity."""
        with self._mutex:
            self._add(owner, amount)

    def is_overdrawn(self, owner: Owner) -> bool:
        """Return whether `force` has given the owner's tenant more than `acquire` would have."""
        return self._held.get(owner.tenant, 0) > self.capacity // 5 and not self._may_take(owner, 0)

    def release(self, owner: Owner, amount: int = 1) -> None:
        """Return units, and pass them on to waiters."""
        with self._mutex:
            self._add(owner, -amount)
            while self._waiting and self._grant_next():
                pass

    def _is_below_share(self, tenant: bytes) -> bool:
        held = self._held.get(tenant, 0)
        if tenant == ANONYMOUS and held >= max(1, self.capacity // 3):
            return False
        return held < self._get_share(tenant)

    def _may_take(self, owner: Owner, amount: int) -> bool:
        reserved = 0
        tenant_reserve, member_reserve = max(1, self.capacity // 5), self.capacity // 10
        if self._held.get(owner.tenant, 0) >= tenant_reserve:
            reserved = tenant_reserve
            if self._held.get(owner, 0) >= member_reserve:
                reserved += member_reserve
        return self._used + amount + reserved <= self.capacity

    def _add(self, owner: Owner, amount: int) -> None:
        self._used += amount
        for key in (owner.tenant, owner):
            if held := self._held.pop(key, 0) + amount:
                self._held[key] = held

    def _grant_next(self) -> bool:
        """Serve the next waiter that may proceed, and return whether there was one."""
        if self._used >= self.capacity:
            return False
        tenants = filter(self._is_below_share, self._waiting)
        for tenant in sorted(tenants, key=lambda tenant: self._held.get(tenant, 0)):
            for owner, queue in self._waiting[tenant].items():
                if self._may_take(owner, queue[0].amount):
                    waiter = queue.popleft()
                    self._add(owner, waiter.amount)
                    self._move_to_back(owner)
                    waiter.granted.set()
                    return True
        return False

    def _stop_waiting(self, owner: Owner, waiter: _Waiter) -> bool:
        """Return whether the waiter has its units. If not, remove it from the queue."""
        with self._mutex:
            if waiter.granted.is_set():
                return True
            queue = self._waiting[owner.tenant][owner]
            queue.remove(waiter)
            if not queue:
                self._move_to_back(owner)
            return False

    def _move_to_back(self, owner: Owner) -> None:
        """Make the owner and its tenant the last in turn, or remove them if they no longer wait."""
        queues = self._waiting.pop(owner.tenant)
        if queue := queues.pop(owner):
            queues[owner] = queue
        if queues:
            self._waiting[owner.tenant] = queues
