"""A worker's leases: which are due for renewal, and when they count as expired."""

from __future__ import annotations

import math
from dataclasses import dataclass
from operator import attrgetter
from random import Random

from restante_agent.worker.delivery import Delivery, StopReason

# Renewal starts after about a third of the lease, so that retries fit in before half has passed.
RENEW_MIN_FRACTION, RENEW_MAX_FRACTION = 0.28, 0.36
RETRY_FRACTION = 0.08
MIN_RETRY_SECONDS = 0.2
CONFIRM_SECONDS = 1.5
"""After a clock step, how long a renewal may take to show that a lease is still held."""


@dataclass(slots=True)
class _Lease:
    delivery: Delivery
    length: float
    expires_at: float
    renew_at: float


class LeaseTable:
    """The leases that a worker holds. Times are monotonic seconds. The caller does the locking."""

    def __init__(self, *, random: Random) -> None:
        self._random = random
        self._leases: dict[Delivery, _Lease] = {}
        self._confirm_by = -math.inf

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, delivery: Delivery) -> bool:
        return delivery in self._leases

    def deliveries(self) -> list[Delivery]:
        return list(self._leases)

    def add(self, delivery: Delivery, *, since: float, remaining_seconds: float) -> None:
        """Track a lease that had `remaining_seconds` left at the time `since`."""
        expires_at = since + remaining_seconds
        renew_at = since + remaining_seconds * self._random.uniform(
            RENEW_MIN_FRACTION, RENEW_MAX_FRACTION
        )
        self._leases[delivery] = _Lease(delivery, remaining_seconds, expires_at, renew_at)
        delivery.extend(expires_at)

    def extend(self, delivery: Delivery, *, since: float, remaining_seconds: float) -> None:
        """Record a renewal, unless the lease was removed in the meantime."""
        if delivery in self._leases:
            self.add(delivery, since=since, remaining_seconds=remaining_seconds)

    def remove(self, delivery: Delivery) -> None:
        self._leases.pop(delivery, None)

    def confirm_all(self, now: float) -> None:
        """Make every lease due for renewal after a suspend or a step of the wall clock.

        Only the server can tell the two apart, so no lease expires for `CONFIRM_SECONDS`.
        """
        if now > self._confirm_by + CONFIRM_SECONDS:  # Repeated steps must not postpone expiry.
            self._confirm_by = now + CONFIRM_SECONDS
        for lease in self._leases.values():
            lease.renew_at = min(lease.renew_at, now)

    def take_due(self, now: float) -> list[Delivery]:
        """Return the leases to renew now, and schedule a retry in case the renewal fails."""
        due = [lease for lease in self._get_active() if lease.renew_at <= now]
        for lease in due:
            delay = 0.0 if now < self._confirm_by else lease.length * RETRY_FRACTION
            lease.renew_at = now + max(MIN_RETRY_SECONDS, delay)
        return [lease.delivery for lease in due]

    def find_expired(self, now: float) -> list[Delivery]:
        """Return the deliveries whose lease has run out and whose handler has not been told."""
        return [lease.delivery for lease in self._get_active() if self._get_expiry(lease) <= now]

    def next_deadline(self) -> float:
        """Return when the next lease is due or expires, or infinity if there is none."""
        if not (active := self._get_active()):
            return math.inf
        first_to_expire = min(active, key=attrgetter("expires_at"))
        return min(self._get_expiry(first_to_expire), *[lease.renew_at for lease in active])

    def _get_expiry(self, lease: _Lease) -> float:
        return max(lease.expires_at, self._confirm_by)

    def _get_active(self) -> list[_Lease]:
        ended = (StopReason.LEASE_LOST, StopReason.LEASE_EXPIRED)
        return [lease for lease in self._leases.values() if lease.delivery.stop_reason not in ended]
