"""Installing and removing a service, in the steps that systemd and launchd have in common."""

from __future__ import annotations

import hashlib
import shlex
import subprocess
from abc import ABC, abstractmethod
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from restante_agent._internal import clock
from restante_agent._internal.files import write_private
from restante_agent.errors import ConfigurationError
from restante_agent.runner.listener.child_process import TIMEOUT_SECONDS
from restante_agent.runner.service.plan import Listener

RESTART_SECONDS = 30
LOG_LINES = 10
_START_POLLS, _POLL_SECONDS = 40, 0.25


@dataclass(frozen=True, slots=True)
class ServiceState:
    """The manager's own words for a service's state, and the process ID if it is running."""

    description: str
    pid: int | None


class UserService(ABC):
    """A named service of the current user, which need not be installed.

    The last line of its file is a checksum of the rest. A file without the right checksum was
    written or edited by someone else, and is never changed.
    """

    comment_format: str

    def __init__(self, name: str, path: Path) -> None:
        self.name, self.path = name, path

    @abstractmethod
    def encode(self, listener: Listener) -> bytes:
        """Return the file's content without the checksum. Raise ValueError for unusable text."""

    @abstractmethod
    def decode(self, content: bytes) -> Listener:
        """Return the listener in the output of `encode`."""

    @abstractmethod
    def check_manager(self) -> None:
        """Raise ConfigurationError unless the manager runs, and has no other service of this name."""

    @abstractmethod
    def start(self) -> None:
        """Load the file and start the service, now and at every login."""

    @abstractmethod
    def stop(self) -> None:
        """Undo `start`, and wait until the listener has exited."""

    @abstractmethod
    def read_state(self) -> ServiceState:
        """Ask the manager whether the service is running."""

    @abstractmethod
    def build_log_command(self) -> list[str]:
        """Return a command that prints the end of the log."""

    @abstractmethod
    def describe_lifetime(self) -> str:
        """Return a sentence that says when the service runs."""

    def delete_file(self) -> None:
        self.path.unlink(missing_ok=True)

    def render(self, listener: Listener) -> bytes:
        """Return the service's file."""
        with suppress(ValueError):
            content = self.encode(listener)
            if self.decode(content) == listener:
                return self._add_checksum(content)
        raise ConfigurationError(
            "An argument, a variable or the current folder has a control character or invalid"
            " UTF-8 that the service's file cannot hold. Use a script, --prompt-file or another"
            " folder."
        )

    def read_listener(self) -> Listener | None:
        """Return the installed listener, if any. Raise ConfigurationError for someone else's file."""
        if not self.path.is_symlink():
            if not self.path.exists():
                return None
            saved = self.path.read_bytes()
            content = b"".join(saved.splitlines(keepends=True)[:-1])
            if saved == self._add_checksum(content):
                return self.decode(content)
        raise ConfigurationError(
            f"{self.path} was not written by restante-agent, or has been edited, so it was left"
            " unchanged. Stop that service and delete its file yourself, or choose another --name."
        )

    def install(self, listener: Listener, *, watch_seconds: float) -> None:
        """Start the listener, and undo every step unless it stays up for `watch_seconds`."""
        content = self.render(listener)
        previous = self.path.read_bytes() if self.read_listener() else None
        self.path.parent.mkdir(parents=True, exist_ok=True)
        try:
            if previous:
                self.stop()
            write_private(self.path, content)
            self.start()
            self._confirm_running(watch_seconds)
        except ConfigurationError as error:
            error.add_note(self._roll_back(previous))
            raise
        except BaseException:
            self._roll_back(previous)
            raise

    def _roll_back(self, previous: bytes | None) -> str:
        with suppress(ConfigurationError):  # The service may never have been loaded.
            self.stop()
        try:
            if previous is None:
                self.delete_file()
                return "Nothing was installed."
            if self.path.read_bytes() != previous:  # On a full disk, the file is still the old one.
                write_private(self.path, previous)
            self.start()
        except (ConfigurationError, OSError) as error:
            return f"Undoing the installation also failed: {error}"
        return "The previous service was restored."

    def _confirm_running(self, seconds: float) -> None:
        for _ in range(_START_POLLS):
            if pid := self.read_state().pid:
                clock.sleep(seconds)
                break
            clock.sleep(_POLL_SECONDS)
        if (state := self.read_state()).pid and state.pid == pid:
            return
        error = ConfigurationError(
            f"The service did not stay up. Its state is {state.description}."
        )
        for line in (query_program(*self.build_log_command()) or "").splitlines():
            error.add_note(f"  {line}")
        raise error

    def _add_checksum(self, content: bytes) -> bytes:
        text = f"Written by restante-agent. Checksum: {hashlib.sha256(content).hexdigest()[:16]}"
        return content + self.comment_format.format(text).encode() + b"\n"


def run_program(*argv: str) -> str:
    """Return the output of one of the manager's programs, or raise ConfigurationError."""
    try:
        process = subprocess.run(  # noqa: S603 - fixed programs and a validated name
            argv,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise ConfigurationError(f"`{shlex.join(argv)}` timed out. Run it by hand.") from error
    except OSError as error:
        raise ConfigurationError(f"{argv[0]} cannot be run ({error.strerror}).") from error
    if process.returncode:
        reason = " ".join(process.stderr.split()).rstrip(".") or f"exit code {process.returncode}"
        raise ConfigurationError(f"`{shlex.join(argv)}` failed ({reason}).")
    return process.stdout


def query_program(*argv: str) -> str | None:
    """Return a program's output, or None if it fails."""
    with suppress(ConfigurationError):
        return run_program(*argv)
    return None
