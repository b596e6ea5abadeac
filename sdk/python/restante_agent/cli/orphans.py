"""Ending a command and its children if `listen` is killed.

An orphan would keep working while its event is delivered again.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def prevent_orphans() -> Iterator[Callable[[], None] | None]:
    """Yield a `preexec_fn` for a command that leads a new process group, or None except on Linux.

    If this process dies inside the block, the kernel sends SIGTERM to the whole group. It does so
    because closing one end of a pipe signals the owner of the other end (see O_ASYNC in fcntl(2)).
    Either end may close first, so the group owns both. PR_SET_PDEATHSIG reaches only one process.
    """
    if sys.platform != "linux":
        yield None
        return
    import fcntl  # noqa: PLC0415 - not available on Windows

    ends = os.pipe()

    def signal_group_on_close() -> None:
        for end in ends:
            fcntl.fcntl(end, fcntl.F_SETOWN, -os.getpid())
            fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGTERM)
            fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)

    try:
        yield signal_group_on_close
    finally:
        for end in ends:
            fcntl.fcntl(end, fcntl.F_SETFL, 0)
        for end in ends:
            os.close(end)
