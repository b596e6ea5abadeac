"""Count each tenant's requests per second, open streams and held requests in this process.

The callers pass in the tenant's limits, which they have read together with the request's token.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Self

from restante.accounts.quotas.limits import Quota, QuotaLimits, build_error
from restante.auth.rate_limits import RateLimiter
from restante.errors import RateLimited

RATE_WINDOW_SECONDS = 5.0
"""The time over which the reported request rate is averaged."""
RETRY_SECONDS = 2
PROBE_SECONDS_PER_SLOT = 0.0002
"""The pause between two searches for disconnected clients, for each slot that is searched."""


class Slot:
    """One open stream or held request. Release it, or use it as a context manager.

    Attributes:
        is_gone: Returns whether the client has disconnected.
        on_evict: Ends the stream or the wait, after its client was found to have disconnected.
        is_released: Whether the slot has been released or evicted.
    """

    __slots__ = ("_taken", "is_gone", "is_released", "on_evict")

    def __init__(self, taken: set[Slot]) -> None:
        self._taken = taken
        self.is_gone: Callable[[], bool] | None = None
        self.on_evict: Callable[[], None] | None = None
        self.is_released = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.release()

    def release(self) -> None:
        """Free the slot. Calling this again has no effect."""
        # No lock is taken, because the garbage collector may call this at any time.
        self._taken.discard(self)
        self.is_released, self.is_gone, self.on_evict = True, None, None


class _TenantState:
    """What one tenant uses in this process."""

    __slots__ = ("bucket", "limits", "probe_at", "rate", "requests", "slots", "window_at")

    def __init__(self, limits: QuotaLimits, now: float) -> None:
        self.limits = limits
        self.slots: dict[Quota, set[Slot]] = {Quota.STREAMS: set(), Quota.HELD_REQUESTS: set()}
        self.probe_at = dict.fromkeys(self.slots, now)
        self.bucket: RateLimiter | None = None
        self.window_at, self.requests, self.rate = now, 0, 0.0

    def update_rate(self, now: float) -> None:
        if now - self.window_at >= RATE_WINDOW_SECONDS:
            self.rate = self.requests / (now - self.window_at)
            self.window_at, self.requests = now, 0


class TenantLimiter:
    """Enforces the quotas that count per process."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._tenants: dict[bytes, _TenantState] = {}

    def count_request(self, tenant_id: bytes, limits: QuotaLimits) -> None:
        """Count one request, or raise QuotaExceeded. One second's worth may arrive at once."""
        limit = limits[Quota.REQUESTS_PER_SECOND]
        with self._lock:
            state = self._get_state(tenant_id, limits)
            if limit is not None:
                if state.bucket is None or state.bucket.per_second != limit:
                    state.bucket = RateLimiter(limit, burst_seconds=1, clock=self._clock)
                try:
                    state.bucket.acquire(tenant_id)
                except RateLimited as error:
                    seconds = error.retry_after_seconds
                    raise build_error(Quota.REQUESTS_PER_SECOND, limit, seconds) from None
            state.update_rate(self._clock())
            state.requests += 1

    def take_slot(self, tenant_id: bytes, limits: QuotaLimits, quota: Quota) -> Slot:
        """Count one stream or held request until its slot is released, or raise QuotaExceeded."""
        limit = limits[quota]
        with self._lock:
            state = self._get_state(tenant_id, limits)
            taken = state.slots[quota]
            if limit is not None and len(taken) >= limit:
                self._evict_disconnected(state, quota)
                if len(taken) >= limit:
                    raise build_error(quota, limit, RETRY_SECONDS)
            slot = Slot(taken)
            taken.add(slot)
        return slot

    def get_usage(self, tenant_id: bytes) -> dict[Quota, int]:
        """Return a tenant's usage of the three quotas in this process."""
        with self._lock:
            state = self._tenants.get(tenant_id) or _TenantState({}, self._clock())
            state.update_rate(self._clock())
            usage = {quota: len(taken) for quota, taken in state.slots.items()}
            return usage | {Quota.REQUESTS_PER_SECOND: round(state.rate)}

    def list_limits(self) -> dict[bytes, QuotaLimits]:
        """Forget the idle tenants, and return the limits of the others as of their last request."""
        with self._lock:
            self._tenants = {
                tenant_id: state
                for tenant_id, state in self._tenants.items()
                if state.requests or state.rate or any(state.slots.values())
            }
            return {tenant_id: state.limits for tenant_id, state in self._tenants.items()}

    def _get_state(self, tenant_id: bytes, limits: QuotaLimits) -> _TenantState:
        state = self._tenants.get(tenant_id)
        if state is None:
            state = self._tenants[tenant_id] = _TenantState(limits, self._clock())
        state.limits = limits
        return state

    def _evict_disconnected(self, state: _TenantState, quota: Quota) -> None:
        """Free the slots of clients that have left. A wait would notice that only when it ends."""
        now, slots = self._clock(), state.slots[quota].copy()
        if now < state.probe_at[quota]:
            return
        state.probe_at[quota] = now + PROBE_SECONDS_PER_SLOT * len(slots)
        for slot in slots:
            is_gone, on_evict = slot.is_gone, slot.on_evict
            if is_gone is not None and is_gone():
                slot.release()
                if on_evict is not None:
                    on_evict()
