"""Limit each tenant's waiting requests (long polls), so that connections remain for the others."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from restante.errors import TooManyWaiting

STREAMS_PER_WAIT = 10
"""Streams and requests share a process's connections, and a tenant's streams can take 80%."""
MIN_WAITS = 100


class WaitingRequests:
    """The number of requests that wait in this process, by tenant."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_tenant: Counter[bytes] = Counter()

    @contextmanager
    def hold(self, tenant_id: bytes, *, stream_limit: int) -> Iterator[None]:
        """Count a request during the block, or raise TooManyWaiting if the tenant has its share."""
        limit = max(MIN_WAITS, stream_limit // STREAMS_PER_WAIT)
        with self._lock:
            if self._by_tenant[tenant_id] >= limit:
                raise TooManyWaiting(
                    f"Your tenant has {limit:,} waiting requests, which is the limit for one server "
                    "process. Retry later, or without waiting.",
                    retry_after_seconds=2,
                )
            self._by_tenant[tenant_id] += 1
        try:
            yield
        finally:
            with self._lock:
                self._by_tenant[tenant_id] -= 1
