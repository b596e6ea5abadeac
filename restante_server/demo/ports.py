"""Choose the two loopback ports to which a local demo may send callbacks.

The ports are not settings, so that no environment variable can allow them on another server.
"""

from __future__ import annotations

import fcntl
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from restante.egress.policy import SAMPLE_HOST, Policy
from restante.hosts import is_loopback
from restante.operations.instance_dir import write_private
from restante_server.config import Settings

PORTS_FILE = "demo-ports.txt"


@dataclass(frozen=True, slots=True)
class DemoPorts:
    """The ports of a local demo's callback receivers.

    Attributes:
        user_port: The port for the user's own receiver.
        sample_socket: The sample receiver's socket. The server keeps it open, so that no other
            program can take its port.
    """

    user_port: int
    sample_socket: socket.socket

    @property
    def sample_port(self) -> int:
        """The sample receiver's port."""
        return int(self.sample_socket.getsockname()[1])

    def allow_in(self, policy: Policy) -> Policy:
        """Return a copy of the policy that allows callbacks to both ports."""
        return replace(policy, demo_port=self.user_port, sample_port=self.sample_port)


def is_local_only(settings: Settings, host: str) -> bool:
    """Return whether the settings and a connection's address rule out other machines."""
    return is_loopback(host) and settings.localhost_url is not None and not settings.trusted_proxies


@contextmanager
def open_demo_ports(settings: Settings, server_port: int) -> Iterator[DemoPorts]:
    """Choose the ports, and save them in a file that stays locked while the demo runs."""
    user_port, file = server_port + 1, settings.instance / PORTS_FILE
    _, previous_port = _read_ports(settings)
    # The previous port is part of the URL of the sample callback, which may be approved.
    with _listen(previous_port or 0, avoid={server_port, user_port}) as listener:
        ports = DemoPorts(user_port, listener)
        write_private(file, f"{ports.user_port} {ports.sample_port}\n")
        with file.open("r+") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield ports


def load_running_policy(settings: Settings) -> Policy:
    """Return the egress policy for `restante egress check`, with the ports of a running demo."""
    if not _is_demo_running(settings):
        return settings.egress_policy
    user_port, sample_port = _read_ports(settings)
    return replace(settings.egress_policy, demo_port=user_port, sample_port=sample_port)


def _is_demo_running(settings: Settings) -> bool:
    try:
        with (settings.instance / PORTS_FILE).open() as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _read_ports(settings: Settings) -> tuple[int, int] | tuple[None, None]:
    try:
        user_port, sample_port = (settings.instance / PORTS_FILE).read_text().split()
        return int(user_port), int(sample_port)
    except (OSError, ValueError):
        return None, None


def _listen(preferred_port: int, *, avoid: set[int]) -> socket.socket:
    """Listen on the preferred port, or on any free port if that one is in use or in `avoid`."""
    listener = None
    with suppress(OSError):
        listener = socket.create_server((SAMPLE_HOST, preferred_port))
    listener = listener or socket.create_server((SAMPLE_HOST, 0))
    if listener.getsockname()[1] not in avoid:
        return listener
    with listener:
        return _listen(0, avoid=avoid)
