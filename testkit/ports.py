"""Free loopback ports for servers that tests start."""

from __future__ import annotations

import os
import random
import socket

# The system hands out ports from 32768 for outgoing connections: one of those may be taken at any moment.
LOWEST, HIGHEST = 15000, 32000


def is_free(port: int) -> bool:
    """Return whether a server could listen on the loopback port."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def free_port() -> int:
    """Return a random free port.

    Each worker has its own range, so it cannot take the port of another worker's stopped server.
    """
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    draw = random.SystemRandom()
    for _ in range(1000):
        port = draw.randrange(LOWEST + worker, HIGHEST, workers)
        if is_free(port):
            return port
    raise RuntimeError(f"no free port between {LOWEST} and {HIGHEST}")
