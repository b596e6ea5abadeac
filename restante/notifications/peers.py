"""Send notifications between the processes of one host, over Unix datagram sockets.

Each process has a socket in a private directory and sends its notifications to all the others.
Requests never wait for this. A peer whose queue stays full is skipped, and its tailer reads the
notification from the table instead.
"""

from __future__ import annotations

import errno
import logging
import os
import secrets
import socket
import struct
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from restante.notifications.notify import InboxSignal

log = logging.getLogger("restante.signals")

SOCKET_SUFFIX = ".ring"
_RECORD = struct.Struct(">16s16sQ")
MAX_PER_DATAGRAM = 50
"""The maximum number of notifications in one datagram, which macOS limits to 2,048 bytes."""
MAX_QUEUED = 10_000
SCAN_INTERVAL_SECONDS = 1.0
SEND_ATTEMPTS = 20
SEND_RETRY_SECONDS = 0.002


class LocalPeers:
    """The connection to the other server processes on this host.

    `on_receive` is called with their notifications. The directory is scanned at most once a second,
    so a new peer is discovered within a second.
    """

    def __init__(self, folder: Path, on_receive: Callable[[list[InboxSignal]], None]) -> None:
        self._folder = folder
        self._on_receive = on_receive
        self._path = folder / f"{os.getpid()}-{secrets.token_hex(4)}{SOCKET_SUFFIX}"
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._queue: dict[InboxSignal, None] = {}
        self._has_queued = threading.Event()
        self._stopped = False
        self._peers: list[str] = []
        self._scanned_at = float("-inf")

    def start(self) -> None:
        """Bind the socket and start the sender and receiver threads."""
        self._socket.bind(str(self._path))
        self._path.chmod(0o600)
        for loop in (self._send_loop, self._receive_loop):
            threading.Thread(target=loop, name=f"restante{loop.__name__}", daemon=True).start()

    def stop(self) -> None:
        """Remove the socket and stop the threads."""
        self._stopped = True
        self._path.unlink(missing_ok=True)
        self._has_queued.set()
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def broadcast(self, notifications: Sequence[InboxSignal]) -> None:
        """Queue notifications for all peers without blocking. They are dropped if the queue is full."""
        if len(self._queue) < MAX_QUEUED:
            self._queue.update(dict.fromkeys(notifications))
            self._has_queued.set()

    def _send_loop(self) -> None:
        while not self._stopped:
            self._has_queued.wait()
            self._has_queued.clear()
            notifications, self._queue = list(self._queue), {}
            for start in range(0, len(notifications), MAX_PER_DATAGRAM):
                datagram = pack(notifications[start : start + MAX_PER_DATAGRAM])
                for peer in self.peers():
                    self._send(datagram, peer)

    def _send(self, datagram: bytes, peer: str) -> None:
        for _ in range(SEND_ATTEMPTS):
            try:
                self._socket.sendto(datagram, socket.MSG_DONTWAIT, peer)
            except OSError as error:
                if error.errno in (errno.EAGAIN, errno.ENOBUFS):
                    time.sleep(SEND_RETRY_SECONDS)
                    continue
                if error.errno == errno.ECONNREFUSED:  # The peer died without cleaning up.
                    Path(peer).unlink(missing_ok=True)
                self._scanned_at = float("-inf")
            return

    def peers(self) -> list[str]:
        """Return the socket paths of the other processes."""
        now = time.monotonic()
        if now - self._scanned_at > SCAN_INTERVAL_SECONDS:
            self._scanned_at = now
            found = sorted(str(path) for path in self._folder.glob(f"*{SOCKET_SUFFIX}"))
            self._peers = [path for path in found if path != str(self._path)]
        return self._peers

    def _receive_loop(self) -> None:
        while not self._stopped:
            try:
                datagram = self._socket.recv(_RECORD.size * MAX_PER_DATAGRAM)
            except OSError:
                return
            if notifications := unpack(datagram):
                self._on_receive(notifications)


def pack(notifications: Sequence[InboxSignal]) -> bytes:
    """Encode notifications as a datagram. An unknown head becomes 0, which no event uses."""
    return b"".join(
        _RECORD.pack(item.recipient_id, item.project_id, item.head or 0) for item in notifications
    )


def unpack(datagram: bytes) -> list[InboxSignal]:
    """Decode a datagram. Return an empty list if it is malformed."""
    if len(datagram) % _RECORD.size:
        log.warning(
            "Ignored a malformed notification datagram.",
            extra={"tag": "datagram_refused", "bytes": len(datagram)},
        )
        return []
    return [
        InboxSignal(recipient_id, project_id, head or None)
        for recipient_id, project_id, head in _RECORD.iter_unpack(datagram)
    ]
