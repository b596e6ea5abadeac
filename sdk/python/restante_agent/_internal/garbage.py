"""Free the memory of large events after their runs.

A run leaves reference cycles, through tracebacks and the HTTP client. Python collects those after a
number of new objects, whatever their size. A job with large steps would pile up a copy for each replay.
"""

from __future__ import annotations

import gc

_LARGE_BYTES = 1024 * 1024
_COLLECT_BYTES = 16 * 1024 * 1024
_uncollected_bytes = 0


def count_received(size: int) -> None:
    """Note the bytes of a body that has events, before it is parsed."""
    global _uncollected_bytes  # noqa: PLW0603 - the collector is the process's too
    if size >= _LARGE_BYTES:
        _uncollected_bytes += size
        if _uncollected_bytes >= _COLLECT_BYTES:
            _uncollected_bytes = 0
            gc.collect()
