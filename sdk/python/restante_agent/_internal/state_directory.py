"""The agent's local state directory, and the consumer names that it reserves."""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import platformdirs

from restante_agent._internal.files import FileLock, make_private_directory, write_private
from restante_agent._internal.logs import log
from restante_agent._internal.owners import check_files, describe_owner
from restante_agent.errors import ConfigurationError

MAX_CONSUMERS = 256


def state_directory(base_url: str, agent_id: str, base: Path | None = None) -> Path:
    """Return the directory for one agent on one server, below `state_root(base)`.

    The name includes the server because a restored copy of a server has the same agent IDs.
    """
    server = hashlib.sha256(base_url.encode()).hexdigest()[:12]
    return state_root(base) / f"{agent_id}-{server}"


def state_root(base: Path | None = None) -> Path:
    """Return `base`. The default is RESTANTE_STATE_DIR, or else the user's state directory."""
    try:
        return _find_named_root(base) or Path(platformdirs.user_state_dir("restante-agent"))
    except RuntimeError as error:
        raise ConfigurationError(
            "The user has no home directory for state and saved logins. Set RESTANTE_STATE_DIR to a"
            " writable directory."
        ) from error


def _find_named_root(base: Path | None) -> Path | None:
    named = base or os.environ.get("RESTANTE_STATE_DIR")
    return expand_home(named) if named else None


def expand_home(path: Path | str) -> Path:
    """Replace a leading ~, which only a shell would have expanded."""
    return Path(os.path.expanduser(path))  # noqa: PTH111 - Path.expanduser raises for an unknown user


def find_worker_directory(base_url: str, agent_id: str, base: Path | None) -> Path | None:
    """Return a writable `state_directory`. If the default one is unusable, warn and return None.

    Raises:
        ConfigurationError: The directory that the user has named cannot be written.

    """
    try:
        directory = state_directory(base_url, agent_id, base)
        with check_state_directory(directory):
            directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            check_files(directory)
            tempfile.TemporaryFile(dir=directory).close()
    except ConfigurationError as error:
        if _find_named_root(base):
            raise
        log.warning(
            "The worker keeps its state in memory, so a crash can repeat a completed event. %s",
            error,
        )
        return None
    return directory


@dataclass(frozen=True, slots=True)
class Consumer:
    """The name under which a process holds its leases.

    Attributes:
        previous: The last name under which its slot has claimed events, if any.
        record: The file that stores that name.

    """

    name: str
    previous: str | None = None
    record: Path | None = None

    def list_inherited(self) -> list[str]:
        """Return the names under which a killed predecessor may still hold leases."""
        return list(dict.fromkeys([self.previous or self.name, self.name]))

    def forget_previous(self) -> None:
        """Store the current name. Call this after recovering the inherited leases, before a claim."""
        if self.record is not None and self.previous != self.name:
            with check_state_directory(self.record.parent):
                write_private(self.record, self.name.encode())


@contextmanager
def consumer_name(directory: Path | None, requested: str | None = None) -> Iterator[Consumer]:
    """Reserve a consumer name for this process while the block runs.

    The default name consists of the host's name, the directory's ID and the first free slot. A
    restarted worker therefore gets the same slot and can find the leases of its predecessor, even
    if the host has a new name. Without a directory, a random suffix follows the host's name.

    Raises:
        ConfigurationError: The directory cannot be written, the name is in use, or no slot is free.

    """
    if directory is None:
        yield Consumer(requested or f"{_get_host_name()}-{secrets.token_hex(8)}")
        return
    with check_state_directory(directory):
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        consumer, lock = _reserve_name(directory, requested)
    try:
        yield consumer
    finally:
        lock.release()


@contextmanager
def check_state_directory(directory: Path) -> Iterator[None]:
    """Raise the block's file system errors as a ConfigurationError that names the setting."""
    try:
        yield
    except OSError as error:
        advice = describe_owner(error.filename) if isinstance(error, PermissionError) else ""
        raise ConfigurationError(
            f"The state directory {directory} cannot be used ({error.strerror}).{advice} Set"
            " RESTANTE_STATE_DIR to use another directory."
        ) from error


def check_login_directory(base_url: str, agent_id: str | None, base: Path | None) -> None:
    """Raise ConfigurationError if a login could not be saved. Without `agent_id`, check every agent."""
    pattern = state_directory(base_url, agent_id or "*", base)
    with check_state_directory(root := pattern.parent):
        directories = list(root.glob(pattern.name))
        for directory in directories:
            make_private_directory(directory)
            check_files(directory)
        if not (agent_id and directories):
            root.mkdir(parents=True, exist_ok=True, mode=0o700)
            tempfile.TemporaryFile(dir=root).close()


def _reserve_name(directory: Path, requested: str | None) -> tuple[Consumer, FileLock]:
    """Return a consumer name and the lock that reserves it."""
    if requested is not None:
        digest = hashlib.sha256(requested.encode()).hexdigest()[:16]
        lock = FileLock(directory / f"consumer-{digest}.lock")
        if not lock.try_acquire():
            raise ConfigurationError(
                f"Another process already uses the consumer name {requested!r}. Choose another."
            )
        return Consumer(requested), lock
    installation = _get_installation_id(directory)
    for slot in range(MAX_CONSUMERS):
        lock = FileLock(directory / f"slot-{slot}.lock")
        if lock.try_acquire():
            suffix, record = f"{installation}-{slot}", directory / f"slot-{slot}.name"
            previous = None
            with suppress(FileNotFoundError):
                previous = record.read_text(encoding="utf-8", errors="replace")
            return Consumer(f"{_get_host_name()}-{suffix}", previous, record), lock
    raise ConfigurationError(
        f"This agent already runs {MAX_CONSUMERS} workers on this machine. Stop one before starting"
        " another."
    )


def _get_host_name() -> str:
    """Return the host's name, cleaned and cut so that a consumer name fits into 128 characters."""
    return re.sub(r"[^\w.-]+", "-", socket.gethostname())[:100] or "worker"


def _get_installation_id(directory: Path) -> str:
    """Return the directory's random ID. A host name can change, and containers often share one."""
    path = directory / "installation"
    if not path.exists():
        # The link is atomic, so that another process cannot read a partly written file.
        temporary = directory / f"installation.{secrets.token_hex(6)}"
        temporary.write_text(secrets.token_hex(6))
        with suppress(FileExistsError):
            os.link(temporary, path)
        temporary.unlink()
    return path.read_text().strip()
