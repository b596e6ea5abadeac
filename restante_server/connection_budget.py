"""Fit the connection pools of `restante serve` into the number of connections that it may open.

Without this, the first pools to fill up would keep every connection, and the others would get none.
"""

from __future__ import annotations

from typing import NamedTuple

DEFAULT_WORKERS = 2
SPARE_CONNECTIONS = 1
"""Left for commands such as `restante doctor`."""


class PoolSizes(NamedTuple):
    """The number of worker processes, and the size of each worker's two pools."""

    workers: int
    requests: int
    jobs: int

    def __str__(self) -> str:
        return (
            f"--workers {self.workers}, RESTANTE_DATABASE_SLOTS={self.requests} and "
            f"RESTANTE_DATABASE_JOB_SLOTS={self.jobs}"
        )

    @property
    def connections(self) -> int:
        """The number of connections when every pool is full."""
        return self.workers * (self.requests + self.jobs)

    def fit(self, limit: int) -> PoolSizes:
        """Return sizes that need fewer connections than `limit`, if that is possible at all.

        Jobs keep a third of a worker's share. Workers are dropped only if their pools would be empty.
        """
        available = limit - SPARE_CONNECTIONS
        if self.connections <= available:
            return self
        workers = max(1, min(self.workers, limit // 2))
        share = max(2, available // workers)
        requests = min(self.requests, share - min(self.jobs, max(1, share // 3)))
        return PoolSizes(workers, requests, min(self.jobs, share - requests))
