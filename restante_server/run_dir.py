"""The run folder, which is shared by the processes on one host that use the same database.

It holds the notification sockets, the Prometheus files, the tenants' loads and the maintenance lock.
Nothing in it needs to be backed up.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import stat
import tempfile
from pathlib import Path

from restante.operations.owners import describe_owner
from restante.storage.url import parse_database_url
from restante_server.environment import SettingsError

MAX_PATH_BYTES = 80
"""The maximum length of the folder's path. macOS limits the path of a socket to 103 bytes."""


def run_folder(database_url: str) -> Path:
    """Return the run folder for this user and database, creating it with mode 0700 if necessary.

    Its name is a hash of the database URL without the password. It is under `XDG_RUNTIME_DIR`, or
    under the temporary directory if that variable is unset or too long for a socket path.

    Raises:
        SettingsError: The folder cannot be created, or other users can access it.
    """
    name = parse_database_url(database_url).identity
    digest = hashlib.sha256(name.encode()).hexdigest()[:12]
    bases = filter(None, (os.environ.get("XDG_RUNTIME_DIR"), _find_temporary_folder(), "/tmp"))  # noqa: S108 - The owner and mode are checked below.
    folders = (Path(base) / f"restante-{os.geteuid()}-{digest}" for base in bases)
    folder = next(f for f in folders if len(os.fsencode(f)) <= MAX_PATH_BYTES)
    try:
        folder.mkdir(mode=0o700, exist_ok=True)
        status = folder.lstat()
    except OSError as error:
        raise SettingsError(
            f"Cannot create the runtime folder {folder}: {error.strerror}.{describe_owner(folder)} "
            "Set XDG_RUNTIME_DIR to a private folder that this user can write to."
        ) from None
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid() or status.st_mode & 0o077:
        raise SettingsError(
            f"The runtime folder {folder} must be owned by this user and closed to all others "
            "(mode 700). Delete the folder, or set XDG_RUNTIME_DIR to a private folder."
            f"{describe_owner(folder)}"
        )
    return folder


def _find_temporary_folder() -> str | None:
    try:
        return tempfile.gettempdir()
    except FileNotFoundError:  # No candidate is writable, as in a read-only container.
        return None


def metrics_folder(folder: Path) -> Path:
    """Create and return the folder to use as `PROMETHEUS_MULTIPROC_DIR`."""
    path = folder / "metrics"
    path.mkdir(mode=0o700, exist_ok=True)
    return path


class HostLock:
    """A file lock that one process per host can hold. The kernel releases it when the holder exits."""

    def __init__(self, file: Path) -> None:
        self._descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def try_acquire(self) -> bool:
        """Try to acquire the lock without waiting, and return whether this process holds it."""
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def release(self) -> None:
        """Release the lock and close its file."""
        os.close(self._descriptor)
