"""Files that only the current user can access, and a lock between processes.

Modes and owners are checked only on POSIX. Elsewhere, the user's profile directory protects the files.
"""

from __future__ import annotations

import os
import stat
import sys
from pathlib import Path

from restante_agent.errors import ConfigurationError
from restante_agent.process_state import after_fork

if sys.platform == "win32":
    import msvcrt

    def _lock_file(descriptor: int) -> None:
        msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)

    def _unlock_file(descriptor: int) -> None:
        msvcrt.locking(descriptor, msvcrt.LK_UNLCK, 1)

else:
    import fcntl

    def _lock_file(descriptor: int) -> None:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def _unlock_file(descriptor: int) -> None:
        fcntl.flock(descriptor, fcntl.LOCK_UN)


_NOFOLLOW = getattr(os, "O_NOFOLLOW", 0)
_NONBLOCK = getattr(os, "O_NONBLOCK", 0)  # Opening a FIFO must not block.
_BINARY = getattr(os, "O_BINARY", 0)
_POSIX = os.name == "posix"


def make_private_directory(path: Path) -> None:
    """Create a directory with mode 0700. Raise ConfigurationError if other users can write to it."""
    path.mkdir(parents=True, exist_ok=True, mode=0o700)
    info = path.stat()
    if _POSIX and (info.st_uid != os.geteuid() or info.st_mode & 0o022):
        raise ConfigurationError(
            f"The login cannot be saved in {path} because other users can write to it. Make sure "
            f"that you own the directory and run `chmod 700 {path}`, or choose another directory "
            "with --state-dir."
        )


def read_private(path: Path) -> bytes | None:
    """Return a file's content, or None if it is missing. Raise ConfigurationError if it is unsafe."""
    if path.is_symlink():
        raise ConfigurationError(f"{path} is a symbolic link. Delete it and log in again.")
    try:
        descriptor = os.open(path, os.O_RDONLY | _NOFOLLOW | _NONBLOCK | _BINARY)
    except FileNotFoundError:
        return None
    with os.fdopen(descriptor, "rb") as file:
        info = os.fstat(descriptor)
        if not stat.S_ISREG(info.st_mode):
            raise ConfigurationError(f"{path} is not a regular file. Delete it and log in again.")
        if _POSIX and info.st_uid != os.geteuid():
            raise ConfigurationError(f"{path} belongs to another user. Delete it and log in again.")
        if _POSIX and info.st_mode & 0o077:
            raise ConfigurationError(
                f"{path} is accessible to other users. Run `chmod 600 {path}`. If someone may have "
                "read the file, also log out and log in again."
            )
        return file.read()


def write_private(path: Path, content: bytes) -> None:
    """Replace a file atomically and durably, with mode 0600. The caller must exclude other writers."""
    temporary = path.with_name(path.name + ".new")
    temporary.unlink(missing_ok=True)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | _NOFOLLOW | _BINARY
    descriptor = os.open(temporary, flags, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(descriptor)
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Make the creation or deletion of a file in the directory durable."""
    if _POSIX:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


class FileLock:
    """An exclusive lock among processes and threads. It ends with its process, and no child inherits it."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def try_acquire(self) -> bool:
        """Take the lock without waiting, and return whether that succeeded."""
        descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | _NOFOLLOW, 0o600)
        try:
            _lock_file(descriptor)
        except BaseException as error:
            os.close(descriptor)
            if isinstance(error, BlockingIOError | PermissionError):
                return False
            raise
        _held_locks[self] = descriptor
        return True

    def release(self) -> None:
        """Release the lock if this process holds it."""
        if (descriptor := _held_locks.pop(self, None)) is not None:
            _unlock_file(descriptor)  # A child that was forked during `try_acquire` has a copy.
            os.close(descriptor)


_held_locks: dict[FileLock, int] = {}


@after_fork
def _close_inherited_locks() -> None:
    while _held_locks:
        os.close(_held_locks.popitem()[1])
