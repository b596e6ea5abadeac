"""Share a dispatcher's fixed number of slots among the callbacks that have work.

Degraded receivers and single tenants can each use only some slots, so neither can starve the others.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol, TypeVar

MAX_LEASES = 512
MAX_DEGRADED_LEASES = 384
MAX_TENANT_LEASES = 256
MAX_TENANT_DEGRADED_LEASES = 192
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
    """A dispatcher's remaining capacity.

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
            MAX_DEGRADED_LEASES - sum(1 for lease in leases if lease.degraded),
            Counter(lease.tenant_id for lease in leases),
        )

    def choose(self, candidates: Sequence[T]) -> list[T]:
        """Choose the candidates to lease now, taking tenants in round-robin order."""
        chosen: list[T] = []
        free_degraded, by_tenant = self.free_degraded, Counter(self.by_tenant)
        for lease in self._round_robin(candidates):
            share = MAX_TENANT_DEGRADED_LEASES if lease.degraded else MAX_TENANT_LEASES
            has_slot = len(chosen) < self.free and (free_degraded > 0 or not lease.degraded)
            if has_slot and by_tenant[lease.tenant_id] < share:
                chosen.append(lease)
                by_tenant[lease.tenant_id] += 1
                if lease.degraded:
                    free_degraded -= 1
        return chosen

    def _round_robin(self, candidates: Sequence[T]) -> list[T]:
        """Order candidates round-robin by tenant. Tenants with running leases come later."""
        counts = dict(self.by_tenant)
        ranked = []
        for lease in candidates:
            rank = counts[lease.tenant_id] = counts.get(lease.tenant_id, 0) + 1
            ranked.append((rank, lease))
        return [lease for _, lease in sorted(ranked, key=lambda pair: pair[0])]
