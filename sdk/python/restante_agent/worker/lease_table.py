"""A worker's leases: which are due for renewal, and which have run out."""

from __future__ import annotations

import math
from dataclasses import dataclass
from random import Random

from restante_agent.types import StopReason
from restante_agent.worker.delivery import WorkerDelivery

# Renewal starts after about a third of the lease, so that retries fit in before half has passed.
RENEW_MIN_FRACTION, RENEW_MAX_FRACTION = 0.28, 0.36
MAX_RENEW_SECONDS = 20.0
"""The longest time between renewals. A worker learns of a cancellation only when it renews."""
RETRY_FRACTION = 0.08
MIN_RETRY_SECONDS, MAX_RETRY_SECONDS = 0.2, 5.0


@dataclass(slots=True)
class _Lease:
    delivery: WorkerDelivery
    length: float
    expires_at: float
    renew_at: float


class LeaseTable:
    """The leases that a worker holds. Times are monotonic seconds. The caller does the locking.

    A lease that has run out stays here until the server resumes it or says that it is lost.
    """

    def __init__(self, *, random: Random) -> None:
        self._random = random
        self._leases: dict[WorkerDelivery, _Lease] = {}

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, delivery: WorkerDelivery) -> bool:
        return delivery in self._leases

    def deliveries(self) -> list[WorkerDelivery]:
        return list(self._leases)

    def add(self, delivery: WorkerDelivery, *, since: float, remaining_seconds: float) -> None:
        """Track a lease that had `remaining_seconds` left at the time `since`."""
        expires_at = since + remaining_seconds
        wait = remaining_seconds * self._random.uniform(RENEW_MIN_FRACTION, RENEW_MAX_FRACTION)
        renew_at = since + min(wait, MAX_RENEW_SECONDS)
        self._leases[delivery] = _Lease(delivery, remaining_seconds, expires_at, renew_at)
        delivery.extend(expires_at)

    def extend(self, delivery: WorkerDelivery, *, since: float, remaining_seconds: float) -> None:
        """Record a renewal, unless the lease was removed in the meantime."""
        if delivery in self._leases:
            self.add(delivery, since=since, remaining_seconds=remaining_seconds)

    def remove(self, delivery: WorkerDelivery) -> None:
        self._leases.pop(delivery, None)

    def make_due(self, delivery: WorkerDelivery, now: float) -> None:
        """Renew a lease at once. If it has run out, also restart its backoff."""
        if lease := self._leases.get(delivery):
            lease.renew_at, lease.expires_at = now, max(lease.expires_at, now)

    def take_due(self, now: float) -> list[WorkerDelivery]:
        """Return the leases to renew or resume now, and schedule a retry in case that fails."""
        due = [lease for lease in self._get_active() if lease.renew_at <= now]
        for lease in due:
            delay = min(lease.length * RETRY_FRACTION, MAX_RETRY_SECONDS)
            if lease.expires_at <= now:  # A laptop may be awake for only a few seconds.
                delay = min((now - lease.expires_at) / 4, MAX_RENEW_SECONDS)
            lease.renew_at = now + max(MIN_RETRY_SECONDS, delay)
        return [lease.delivery for lease in due]

    def find_held(self, claim_id: str) -> list[WorkerDelivery]:
        """Return the deliveries of a claim whose leases are not lost."""
        return [item.delivery for item in self._get_active() if item.delivery.claim_id == claim_id]

    def find_expired(self, now: float) -> list[WorkerDelivery]:
        """Return the deliveries whose lease has run out and may still be resumed."""
        return [lease.delivery for lease in self._get_active() if lease.expires_at <= now]

    def next_deadline(self) -> float:
        """Return when the next lease is due, or infinity if there is none."""
        return min([lease.renew_at for lease in self._get_active()], default=math.inf)

    def _get_active(self) -> list[_Lease]:
        lost = StopReason.LEASE_LOST
        return [lease for lease in self._leases.values() if lease.delivery.stop_reason is not lost]
