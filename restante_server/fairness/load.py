"""The load of each tenant, shared between the web processes of a host.

A tenant's load is the average number of its requests that were running or queued in about the last
second, like the Unix load average, plus a charge for its CPU time.

The processes share the numbers because they also share processors and a database: a process that
sees only a heavy tenant must still make room.

The table is updated without locks. A lost update only makes an estimate slightly low.
"""

from __future__ import annotations

import mmap
import os
import zlib
from math import exp, inf
from pathlib import Path

from restante_server.fairness.semaphore import ANONYMOUS

AVERAGE_SECONDS = 1.0
ACTIVE_SECONDS = 3.0
"""How long after its last request a tenant counts as active."""
HEAVY_LOAD = 4.0
"""The load below which a tenant is never paced."""
HEAVY_RATIO = 4.0
"""How many times the load of another active tenant a tenant must have to be paced."""

_ROWS = 65_536
_LIGHTEST = (0, 2)
"""The rows that hold the two lightest active tenants, as (tenant's row, time of last request)."""
_SIZE_BYTES = 16 * (len(_LIGHTEST) + _ROWS)


def find_row(tenant: bytes) -> int:
    """Return the position of a tenant's row. Tenants that collide count as one."""
    return 2 * (len(_LIGHTEST) + zlib.crc32(tenant) % _ROWS)


_ANONYMOUS_ROW = find_row(ANONYMOUS)


class LoadTable:
    """Rows of (load, time of last update). All times are from the host's monotonic clock."""

    def __init__(self) -> None:
        self._cells = memoryview(mmap.mmap(-1, _SIZE_BYTES)).cast("d")

    def share(self, file: Path) -> None:
        """Keep the table in `file` from now on, together with the other processes that do so."""
        descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)
        try:
            # Allocate the blocks now. On a full disk, a later write would kill the process.
            # macOS has no posix_fallocate, and appending never overwrites another process's rows.
            while (missing := _SIZE_BYTES - os.fstat(descriptor).st_size) > 0:
                os.write(descriptor, bytes(missing))
            self._cells = memoryview(mmap.mmap(descriptor, _SIZE_BYTES)).cast("d")
        finally:
            os.close(descriptor)

    def get(self, row: int, now: float) -> float:
        """Return a tenant's load."""
        return self._cells[row] * exp(-self._age(row, now) / AVERAGE_SECONDS)

    def add(self, row: int, requests: float, seconds: float, now: float) -> None:
        """Record that a tenant had this many requests in one process during the last `seconds`."""
        added = requests * (1 - exp(-seconds / AVERAGE_SECONDS))
        self._cells[row], self._cells[row + 1] = self.get(row, now) + added, now

    def mark_active(self, row: int, now: float) -> None:
        """Record a new request, if the tenant is one of the two lightest that are active."""
        entry = next((entry for entry in _LIGHTEST if self._cells[entry] == row), None)
        if entry is None:
            entry = max(_LIGHTEST, key=lambda entry: self._get_active(entry, now))
            if self._get_active(entry, now) < self.get(row, now):
                return
        self._cells[entry], self._cells[entry + 1] = row, now

    def is_heavy(self, row: int, now: float) -> bool:
        """Return whether a tenant has a high load while a much lighter tenant is active.

        Anonymous callers make room for any active tenant, because slowing it down raises its load.
        """
        load = self.get(row, now)
        if load < HEAVY_LOAD:
            return False
        lightest = min(self._get_active(entry, now) for entry in _LIGHTEST)
        return lightest < inf if row == _ANONYMOUS_ROW else HEAVY_RATIO * lightest <= load

    def _get_active(self, entry: int, now: float) -> float:
        """Return the load of the tenant in an entry of `_LIGHTEST`, or infinity if it is idle."""
        row = int(self._cells[entry])
        return self.get(row, now) if row and self._age(entry, now) < ACTIVE_SECONDS else inf

    def _age(self, row: int, now: float) -> float:
        # A time can be slightly ahead if another process has just written it, and far ahead if the
        # file is from before a reboot.
        return abs(now - self._cells[row + 1])
