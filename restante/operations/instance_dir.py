"""Manage the instance folder: an installation's local files, which only their owner can read."""

from __future__ import annotations

import fcntl
import os
import secrets
import time
from contextlib import suppress
from pathlib import Path

from restante.errors import RestanteError
from restante.operations.owners import describe_owner

SECRET_FILE = "secret.key"
ORPHAN_WAIT_SECONDS = 10


class InstanceError(RestanteError):
    """The instance folder cannot be used."""


def make_folder(folder: Path) -> Path:
    """Create the folder with mode 0700 if it does not exist, and return it."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    return folder


def require_writable(folder: Path) -> None:
    """Create the folder if necessary, and raise InstanceError unless files can be written in it."""
    try:
        _write_temporary(make_folder(folder) / "probe", "").unlink()
    except OSError as error:
        raise InstanceError(describe_unusable_folder(folder, error)) from None


def describe_unusable_folder(folder: Path, error: OSError) -> str:
    """Return the message for an instance folder that cannot be read or written."""
    return (
        f"RESTANTE_INSTANCE is {folder}, but must be a folder that user {os.geteuid()} can read and "
        f"write ({error.strerror}).{describe_owner(_get_obstacle(folder, error))}"
    )


def _get_obstacle(folder: Path, error: OSError) -> Path:
    """Return the file that caused an error if it is in a usable folder, or else the folder."""
    return Path(error.filename or folder) if os.access(folder, os.R_OK | os.W_OK) else folder


def create_private(file: Path, content: str) -> None:
    """Like `write_private`, but leave an existing file unchanged, also one that has just appeared."""
    make_folder(file.parent)
    temporary = _write_temporary(file, content)
    try:
        with suppress(FileExistsError):
            os.link(temporary, file)
    finally:
        temporary.unlink()


def write_private(file: Path, content: str) -> None:
    """Atomically write a file that only its owner can read."""
    make_folder(file.parent)
    _write_temporary(file, content).replace(file)


def _write_temporary(file: Path, content: str) -> Path:
    """Write and sync a temporary file with mode 0600 next to `file`, and return its path."""
    temporary = file.with_name(f"{file.name}.{os.getpid()}.{secrets.token_hex(4)}")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with os.fdopen(descriptor, "w") as sink:
            sink.write(content)
            sink.flush()
            os.fsync(sink.fileno())
    except BaseException:
        temporary.unlink()
        raise
    return temporary


def lock_for_serving(database_file: Path) -> int:
    """Lock an SQLite database for one `serve`, and return the descriptor that holds the lock.

    The workers of a killed `serve` hold the lock until they notice, so this waits for them to exit.

    Raises:
        InstanceError: Another process holds the lock.
    """
    file = make_folder(database_file.parent) / f"{database_file.name}.serve-lock"
    descriptor = os.open(file, os.O_RDWR | os.O_CREAT, 0o600)
    deadline = time.monotonic() + ORPHAN_WAIT_SECONDS
    while (
        not (held := _try_lock(descriptor))
        and _has_exited(_read_holder(descriptor))
        and time.monotonic() < deadline
    ):
        time.sleep(0.1)
    if not held:
        holder = _read_holder(descriptor)
        os.close(descriptor)
        raise InstanceError(
            f"A `restante serve` (process {holder}) has locked {file}. Stop the running "
            "server first. To run several servers, use MySQL or MariaDB."
        )
    os.ftruncate(descriptor, 0)
    os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
    return descriptor


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _read_holder(descriptor: int) -> str:
    """Return the process id that the lock's holder wrote to the file."""
    return os.pread(descriptor, 32, 0).decode("ascii", "replace").strip() or "unknown"


def _has_exited(pid: str) -> bool:
    if not pid.isdecimal():
        return False
    try:
        os.kill(int(pid), 0)
    except ProcessLookupError:
        return True
    except PermissionError:
        pass
    return False
