"""Start subprocesses that never outlive the test run."""

from __future__ import annotations

import ctypes
import os
import platform
import resource
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import psutil

PR_SET_PDEATHSIG = 1  # prctl(2)
NO_KEYCHAIN = {"PYTHON_KEYRING_BACKEND": "keyring.backends.fail.Keyring"}
"""Keeps a program away from the developer's keychain, also in an otherwise empty environment."""


def die_with_parent(parent: int | None = None) -> Callable[[], None] | None:
    """Return a preexec function that makes the kernel kill a child when its parent exits.

    Otherwise SIGKILL of a test run would leave database servers behind. The kernel tracks the
    parent thread, so start long-lived processes from a long-lived thread. Returns None without
    prctl.
    """
    if platform.system() != "Linux":
        return None
    libc = ctypes.CDLL(
        None, use_errno=True
    )  # loaded before the fork: nothing may be imported after it
    parent = parent or os.getpid()

    def tie() -> None:
        libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != parent:  # it ended before the call
            os._exit(1)

    return tie


def is_running(pid: int) -> bool:
    """Return whether a process exists and has not exited."""
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


class Program(Protocol):
    """The part of `subprocess.Popen` that this module uses."""

    @property
    def pid(self) -> int: ...

    def poll(self) -> int | None: ...

    def wait(self, timeout: float | None = None) -> int: ...

    def send_signal(self, number: int, /) -> None: ...

    def terminate(self) -> None: ...

    def kill(self) -> None: ...


class Process:
    """A running program whose output goes to a file."""

    popen: Program

    def __init__(
        self,
        argv: Sequence[str | Path],
        *,
        log: Path,
        env: Mapping[str, str] | None = None,
        cwd: Path | None = None,
        tied: bool = True,
    ) -> None:
        """Start the program. With `tied`, it exits when this process does."""
        self.log = log
        log.parent.mkdir(parents=True, exist_ok=True)
        with log.open("ab") as sink:
            self.popen = subprocess.Popen(
                [str(part) for part in argv],
                stdin=subprocess.DEVNULL,
                stdout=sink,
                stderr=sink,
                env=None if env is None else {**NO_KEYCHAIN, **env},
                cwd=cwd,
                start_new_session=True,  # a Ctrl-C is for the test run, which ends it in order
                preexec_fn=die_with_parent() if tied else None,
            )

    @property
    def pid(self) -> int:
        return self.popen.pid

    def is_running(self) -> bool:
        return self.popen.poll() is None

    def signal(self, number: signal.Signals) -> None:
        self.popen.send_signal(number)

    def stop(self, *, timeout_seconds: float = 60.0) -> int:
        """Send SIGTERM and wait; SIGKILL when the time is over. Return the exit code."""
        if self.is_running():
            self.popen.terminate()
            try:
                return self.popen.wait(timeout_seconds)
            except subprocess.TimeoutExpired:
                self.popen.kill()
        return self.popen.wait()

    def kill(self) -> None:
        """Send SIGKILL to simulate a crash."""
        self.popen.kill()
        self.popen.wait()

    def kill_group(self) -> None:
        """SIGKILL to the process and all of its children (it leads a group of its own)."""
        if self.is_running():
            with suppress(PermissionError):  # macOS raises this if they have just exited.
                os.killpg(self.pid, signal.SIGKILL)
        self.popen.wait()

    def tail(self, lines: int = 30) -> str:
        """Return the last lines of output."""
        text = self.log.read_text(errors="replace") if self.log.exists() else ""
        return "\n".join(text.splitlines()[-lines:])


def raise_open_file_limit(sockets: int) -> None:
    """Allow this process, and the servers that it starts, to open this many sockets."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = sockets + 1_000
    if hard != resource.RLIM_INFINITY and hard < needed:
        raise RuntimeError(
            f"This run needs {needed} open files, but `ulimit -Hn` is {hard}. Raise the limit."
        )
    if soft < needed:
        resource.setrlimit(resource.RLIMIT_NOFILE, (needed, hard))
