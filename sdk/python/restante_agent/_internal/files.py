"""Files that only the current user can access, and a lock between processes.

Modes and owners are checked only on POSIX. Elsewhere, the user's profile directory protects the files.
"""

from __future__ import annotations

import os
import shlex
import stat
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import filelock

from restante_agent._internal.owners import belongs_to_another_user, describe_owner, get_user_name
from restante_agent.errors import ConfigurationError

T = TypeVar("T")

_NOFOLLOW = getattr(os, "O_NOFOLLOW", 0)
_NONBLOCK = getattr(os, "O_NONBLOCK", 0)  # Opening a FIFO must not block.
_BINARY = getattr(os, "O_BINARY", 0)
_POSIX = os.name == "posix"
_LOCK_MODE: dict[str, Any] = {"mode": 0o600} if hasattr(os, "fchmod") else {}
_SHARING_RETRIES = 0 if _POSIX else 100


def make_private_directory(path: Path) -> None:
    """Create a directory with mode 0700. Raise ConfigurationError if other users can write to it."""
    path.mkdir(parents=True, exist_ok=True, mode=0o700)
    if belongs_to_another_user(info := path.stat()):
        raise ConfigurationError(f"The state directory cannot be used.{describe_owner(path)}")
    if _POSIX and info.st_mode & 0o022:
        raise ConfigurationError(
            f"The state directory {path} cannot be used, because other users can write to it. Run "
            f"`chmod 700 {shlex.quote(str(path))}`, or choose another directory with --state-dir."
        )


def read_private(path: Path) -> bytes | None:
    """Return a file's content, or None if it is missing. Raise ConfigurationError if it is unsafe."""
    if path.is_symlink():
        raise ConfigurationError(f"{path} is a symbolic link. Delete it and log in again.")
    flags = os.O_RDONLY | _NOFOLLOW | _NONBLOCK | _BINARY
    try:
        descriptor = _retry_while_open(partial(os.open, path, flags))
    except FileNotFoundError:
        return None
    except PermissionError as error:
        raise ConfigurationError(
            f"{path} cannot be read ({error.strerror}).{describe_owner(path)}"
        ) from error
    with os.fdopen(descriptor, "rb") as file:
        info = os.fstat(descriptor)
        if not stat.S_ISREG(info.st_mode):
            raise ConfigurationError(f"{path} is not a regular file. Delete it and log in again.")
        if belongs_to_another_user(info):
            raise ConfigurationError(
                f"{path} belongs to {get_user_name(info.st_uid)}. Run the command as that user,"
                " without sudo, or choose another directory with --state-dir."
            )
        if _POSIX and info.st_mode & 0o077:
            raise ConfigurationError(
                f"{path} is accessible to other users. Run `chmod 600 {path}`. If someone may have "
                "read the file, also log out and log in again."
            )
        return file.read()


def write_private(path: Path, content: bytes, *, keep_access: bool = False) -> None:
    """Replace a file atomically and durably, with mode 0600.

    With `keep_access`, an existing file keeps its own mode and owner instead.
    """
    descriptor, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    temporary = Path(name)
    try:
        with os.fdopen(descriptor, "wb") as file:
            if keep_access and path.exists():
                old, new = path.stat(), temporary.stat()
                if hasattr(os, "chown") and (old.st_uid, old.st_gid) != (new.st_uid, new.st_gid):
                    os.chown(temporary, old.st_uid, old.st_gid)
                temporary.chmod(stat.S_IMODE(old.st_mode))
            file.write(content)
            file.flush()
            os.fsync(descriptor)
        _retry_while_open(partial(temporary.replace, path))
    finally:
        temporary.unlink(missing_ok=True)
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Make the creation or deletion of a file in the directory durable."""
    if _POSIX:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def _retry_while_open(operation: Callable[[], T]) -> T:
    """Retry on Windows, which denies access while one process reads a file that another replaces."""
    for _ in range(_SHARING_RETRIES):
        with suppress(PermissionError):
            return operation()
        time.sleep(0.02)
    return operation()


class FileLock:
    """An exclusive lock among processes, threads and tasks. Child processes do not inherit it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._held: filelock.BaseFileLock | None = None

    def __reduce__(self) -> tuple[object, ...]:
        return FileLock, (self._path,)

    def try_acquire(self) -> bool:
        """Take the lock without waiting, and return whether that succeeded."""
        # Each attempt needs a new object, because one that holds the lock can acquire it again.
        lock = filelock.FileLock(self._path, thread_local=False, **_LOCK_MODE)
        try:
            lock.acquire(blocking=False)
        except filelock.Timeout:
            return False
        self._held = lock
        return True

    def is_held_elsewhere(self) -> bool:
        """Return whether another process, or another object in this one, holds the lock."""
        earlier, probe = self._held, FileLock(self._path)
        if (earlier is not None and earlier.is_locked) or probe.try_acquire():
            probe.release()
            return False
        return self._held is earlier

    def release(self) -> None:
        """Release the lock if this process holds it."""
        if self._held is not None:
            self._held.release()
