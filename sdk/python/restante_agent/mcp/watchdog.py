"""A detached process that releases the MCP proxy's leases if the proxy is killed.

Clients leave the proxy little time to clean up. Claude Code sends SIGINT, SIGTERM 0.1 seconds later,
and SIGKILL after about half a second. Codex sends SIGTERM to the process group, and SIGKILL after
two seconds. The watchdog is outside that group and waits on a pipe, which the kernel closes when the
proxy dies. If the watchdog is killed too, a restarted proxy releases the leases, or they expire.

It releases by consumer name, which a restarted proxy reuses. So it holds a file lock for that name
until it exits, and a proxy takes the lock before its first claim.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import subprocess
import sys
from contextlib import suppress
from dataclasses import fields
from io import FileIO
from pathlib import Path

import anyio
import filelock

from restante_agent._connection import ConnectionSettings
from restante_agent._internal.clock import elapsed_seconds, sleep
from restante_agent._internal.logs import log, log_to_stderr
from restante_agent.errors import TRANSIENT_ERRORS, ConfigurationError, RestanteError, TimedOut
from restante_agent.runner.listener.processes import NEW_PROCESS_GROUP

DISMISSED = b"done\n"
RETRY_SECONDS = 1.0
LOCK_SECONDS = 3.0
# The fork takes the watchdog out of the proxy's process tree, which some clients kill as a whole.
# It ignores termination signals because it exits by itself as soon as the proxy has.
_PROGRAM = """\
import os, signal
for name in ("SIGINT", "SIGTERM", "SIGHUP"):
    if hasattr(signal, name):
        signal.signal(getattr(signal, name), signal.SIG_IGN)
if hasattr(os, "fork") and os.fork():
    os._exit(0)
from restante_agent.mcp.watchdog import main
main()
"""


class Watchdog:
    """The proxy's handle on its watchdog process, which logs to `watchdog.log` in `directory`."""

    def __init__(self, connection: ConnectionSettings, directory: Path, lease_seconds: int) -> None:
        self._connection, self._directory = connection, directory
        self._lease_seconds = lease_seconds
        self._pipe: FileIO | None = None

    async def ensure_running(self, consumer: str) -> None:
        """Start the watchdog for `consumer` unless it is running. Call this before every claim.

        Raises:
            TimedOut: The watchdog of an earlier proxy with this name is still releasing leases.
            ConfigurationError: The process cannot be started.

        """
        if self._send(b"\n"):
            return
        digest = hashlib.sha256(consumer.encode()).hexdigest()[:16]
        try:
            with await _acquire(self._directory / f"watchdog-{digest}.lock") as lock:
                self._start(consumer, lock)
        except OSError as error:
            raise ConfigurationError(f"The lease watchdog cannot be started: {error}") from error

    def dismiss(self) -> None:
        """Tell the watchdog that no lease is left to release."""
        self._send(DISMISSED)

    def _start(self, consumer: str, lock: FileIO) -> None:
        read_end, write_end = os.pipe()
        with FileIO(read_end) as stdin, (self._directory / "watchdog.log").open("ab") as output:
            self._pipe = FileIO(write_end, "w")
            # -P keeps modules in the current directory, often a checkout, from being imported.
            self._launcher = subprocess.Popen(  # noqa: S603 - a fixed command
                [sys.executable, "-P", "-c", _PROGRAM],
                stdin=stdin,
                stdout=lock,  # The watchdog inherits the lock, and prints nothing.
                stderr=output,
                env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
                **NEW_PROCESS_GROUP,
            )
            # Sent through the pipe, because other users can read a command line.
            settings = {
                f.name: getattr(self._connection, f.name) for f in fields(ConnectionSettings)
            }
            job = [settings, consumer, self._lease_seconds]
            self._send(json.dumps(job, default=str).encode() + b"\n")
        if hasattr(os, "fork"):
            self._launcher.wait()

    def _send(self, message: bytes) -> bool:
        """Write to the watchdog and return whether it is running."""
        if self._pipe is not None:
            with suppress(OSError):
                self._pipe.write(message)
                return True
            self._pipe.close()
            self._pipe = None
        return False


def _try_lock(path: Path) -> FileIO | None:
    """Return a file that stays locked while any process has it open, or None if it is locked."""
    if not filelock.has_fcntl:
        try:
            path.unlink(missing_ok=True)
        except PermissionError:  # Windows cannot pass a lock on, but it protects an open file.
            return None
        return FileIO(path, "w")
    file = FileIO(path, "w")
    if filelock.lock_descriptor(file.fileno(), blocking=False):
        return file
    file.close()
    return None


async def _acquire(path: Path) -> FileIO:
    with anyio.move_on_after(LOCK_SECONDS):
        while True:
            if lock := _try_lock(path):
                return lock
            await anyio.sleep(0.05)
    raise TimedOut(
        "The leases of the previous MCP proxy are still being released.", may_have_happened=False
    )


def main() -> None:
    """Wait until stdin ends, then release the consumer's leases unless the proxy has done so."""
    log_to_stderr(logging.WARNING)
    options, consumer, lease_seconds = json.loads(sys.stdin.buffer.readline())
    for name in ("secret_file", "state_dir"):
        options[name] = options[name] and Path(options[name])
    connection = ConnectionSettings(**options)
    with connection.open_client(max_retries=0, timeout=5.0) as client:
        if DISMISSED in sys.stdin.buffer:
            return
        expires_at = elapsed_seconds() + lease_seconds
        while True:
            try:
                client.leases.release_all(consumer=consumer)
                return
            except RestanteError as error:
                if not isinstance(error, TRANSIENT_ERRORS) or elapsed_seconds() > expires_at:
                    log.warning("Cannot release the leases consumer=%s error=%s", consumer, error)
                    return
            sleep(RETRY_SECONDS)
