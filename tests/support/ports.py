"""Free loopback ports for servers that tests start."""

from __future__ import annotations

import os
import random
import socket
from collections import deque

# The system hands out ports from 32768 for outgoing connections: one of those may be taken at any moment.
LOWEST, HIGHEST = 15000, 32000
# A port still looks free until its server listens, and a test may draw many before it starts one.
_recent: deque[int] = deque(maxlen=200)


def is_free(port: int) -> bool:
    """Return whether a server could listen on the loopback port."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def is_listening(port: int) -> bool:
    """Return whether a server accepts connections on the loopback port."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def free_port() -> int:
    """Return a random free port that was not returned recently.

    Each worker has its own range, so it cannot take the port of another worker's stopped server.
    The next port is free too, for a demo's callback receiver.
    """
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    draw = random.SystemRandom()
    for _ in range(1000):
        port = draw.randrange(LOWEST + 2 * worker, HIGHEST, 2 * workers)
        if port not in _recent and is_free(port) and is_free(port + 1):
            _recent.append(port)
            return port
    raise RuntimeError(f"no free port between {LOWEST} and {HIGHEST}")


def list_loopback_addresses() -> list[str]:
    """Return 127.0.0.1, and then ::1 if this machine has it."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return ["127.0.0.1"]
    return ["127.0.0.1", "::1"]
