"""Copy, check and replace the file of a SQLite database, for `restante db backup` and `restore`.

Both commands work on a temporary copy, which gets its final name only when it is complete. If a
command is killed, the next one in the same folder deletes the copy.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from restante.errors import RestanteError
from restante.operations.instance_dir import SECRET_FILE, write_private
from restante.storage.upgrade import VERSION_TABLE

_UNFINISHED_PREFIX = "restante-unfinished-"
_STEPS_BETWEEN_SIGNAL_CHECKS = 1_000
_DAMAGE_CODES = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
_DAMAGED = "{} is damaged or incomplete, or is not a SQLite database. Restore an intact backup."


class DatabaseFileError(RestanteError):
    """A database file or a backup cannot be used."""


def back_up(database_file: Path, target: Path, public_url: str | None) -> list[str]:
    """Write a checked snapshot of a database that may be in use, and return its tenants' names.

    The snapshot has `public_url` in an extra table, which `pop_public_url` removes.
    """
    if target.exists():
        raise DatabaseFileError(f"{target} already exists. Choose a new file name.")
    if not target.parent.is_dir():
        raise DatabaseFileError(f"The folder {target.parent} does not exist. Create it first.")
    with _create_temporary_file(target) as copy:
        with _connect(database_file) as source, closing(sqlite3.connect(copy)) as snapshot:
            source.execute("VACUUM INTO ?", (str(copy),))  # This leaves out free pages.
            snapshot.execute("DROP TABLE IF EXISTS backup_info")  # Left by a manual restore.
            if public_url:
                snapshot.execute("CREATE TABLE backup_info AS SELECT ? AS url", (public_url,))
        _check_copy(copy, database_file)
        _move(copy, target)
    return list_tenants(target)


@contextmanager
def copy_backup(backup: Path, database_file: Path) -> Iterator[Path]:
    """Yield a checked temporary copy of a backup, which can replace `database_file`."""
    with _create_temporary_file(database_file) as copy:
        shutil.copyfile(backup, copy)
        if _get_log(backup).exists():  # A folder that was copied by hand has its last commits here.
            shutil.copyfile(_get_log(backup), _get_log(copy))
        _check_copy(copy, backup)
        yield copy


def pop_public_url(copy: Path) -> str | None:
    """Remove the public URL from the copy of a backup and return it, if there is one."""
    with _connect(copy) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS backup_info (url)")
        url: str | None = connection.execute("SELECT max(url) FROM backup_info").fetchone()[0]
        connection.execute("DROP TABLE backup_info")
    return url


@dataclass(frozen=True, slots=True)
class ReplacedFiles:
    """Where a restore has put the database and the secret key that it replaced, if any."""

    database: Path | None
    key: Path | None


def replace_database(
    database_file: Path, copy: Path, *, key_file: Path, new_key: str | None
) -> ReplacedFiles:
    """Put `copy` in the database's place, and `new_key` in `key_file` unless it is None.

    Both old files are kept in the database's folder before either is replaced.

    Raises:
        DatabaseFileError: Another program has the database open, and would write to the old file.
    """
    names = (
        (
            Path(f"{database_file}.replaced-{n}"),
            database_file.with_name(f"{SECRET_FILE}.replaced-{n}"),
        )
        for n in count(1)
    )
    old_database, old_key = next(pair for pair in names if not any(map(Path.exists, pair)))
    if database_file.exists():
        _merge_log(database_file)
        old_database.hardlink_to(database_file)
    if new_key is not None:
        if key_file.exists():
            write_private(old_key, key_file.read_text(errors="replace"))
        write_private(key_file, new_key + "\n")
    if old_database.exists() and _get_log(database_file).exists():
        _get_log(database_file).rename(_get_log(old_database))
    # SQLite would apply a log that was left behind to the new file.
    for suffix in ("-wal", "-shm", "-journal"):
        Path(f"{database_file}{suffix}").unlink(missing_ok=True)
    _move(copy, database_file)
    return ReplacedFiles(*(file if file.exists() else None for file in (old_database, old_key)))


def require_unused(file: Path) -> None:
    """Raise DatabaseFileError if another program has a database open. A damaged file is unused."""
    with _connect(file) as connection, _ignore_damage():
        connection.execute("PRAGMA busy_timeout=1000")
        connection.execute("PRAGMA locking_mode=EXCLUSIVE")
        connection.execute("BEGIN EXCLUSIVE")


def is_trial(file: Path) -> bool:
    """Return whether a database file is a trial restore. A damaged or older file is not."""
    with suppress(DatabaseFileError), _connect(file) as connection:
        query = "SELECT 1 FROM restante_database_epoch WHERE is_trial"
        return connection.execute(query).fetchone() is not None
    return False


def list_tenants(file: Path) -> list[str]:
    """Return the names of the tenants in a database file, or raise DatabaseFileError."""
    with _connect(file) as connection:
        return sorted(name for (name,) in connection.execute("SELECT name FROM restante_tenant"))


def _check_copy(copy: Path, original: Path) -> None:
    with _connect(copy, shown_as=original) as connection:
        (page_size,) = connection.execute("PRAGMA page_size").fetchone()
        (verdict,) = connection.execute("PRAGMA integrity_check(1)").fetchone()
        # SQLite reads the missing end of the last page as zeros, without an error.
        if verdict != "ok" or copy.stat().st_size % page_size:
            raise DatabaseFileError(_DAMAGED.format(original))
        if (VERSION_TABLE,) not in connection.execute("SELECT name FROM sqlite_master").fetchall():
            raise DatabaseFileError(f"{original} is not a Restante database. Check the path.")


def _merge_log(file: Path) -> None:
    """Merge the write-ahead log into the file, unless the file is too damaged for that."""
    with _connect(file) as connection, _ignore_damage():
        connection.execute("PRAGMA journal_mode=DELETE")


@contextmanager
def _ignore_damage() -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        if error.sqlite_errorcode not in _DAMAGE_CODES:
            raise


def _move(copy: Path, target: Path) -> None:
    """Give a finished copy its name, and wait until both are on the disk."""
    _merge_log(copy)
    _sync(copy)
    copy.replace(target)
    _sync(target.parent)


def _sync(path: Path) -> None:
    with _open_descriptor(path) as descriptor:
        os.fsync(descriptor)


def _get_log(file: Path) -> Path:
    return Path(f"{file}-wal")


@contextmanager
def _create_temporary_file(target: Path) -> Iterator[Path]:
    """Yield an empty private file on the file system of `target`, whose folder need not exist."""
    parent = next(folder for folder in target.absolute().parents if folder.exists())
    for folder in parent.glob(f"{_UNFINISHED_PREFIX}*"):
        with suppress(OSError), _open_descriptor(folder) as descriptor:
            # A running command locks its folder before it creates its copy.
            if any(folder.iterdir()):
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(folder)
    with (
        TemporaryDirectory(prefix=_UNFINISHED_PREFIX, dir=parent) as name,
        _open_descriptor(Path(name)) as descriptor,
    ):
        with suppress(OSError):  # Some network file systems cannot lock a folder.
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        file = Path(name, "copy.db")
        file.touch(mode=0o600)
        yield file


@contextmanager
def _open_descriptor(path: Path) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def _connect(file: Path, *, shown_as: Path | None = None) -> Iterator[sqlite3.Connection]:
    name = shown_as or file
    try:
        with closing(sqlite3.connect(file)) as connection:
            # Python handles a signal only between its own instructions, and a statement can be long.
            connection.set_progress_handler(lambda: None, _STEPS_BETWEEN_SIGNAL_CHECKS)
            yield connection
    except sqlite3.Error as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_INTERRUPT:
            raise KeyboardInterrupt from None
        if error.sqlite_errorcode in _DAMAGE_CODES:
            raise DatabaseFileError(_DAMAGED.format(name)) from None
        if error.sqlite_errorcode == sqlite3.SQLITE_BUSY:
            raise DatabaseFileError(f"Another program is using {name}. Stop it first.") from None
        raise DatabaseFileError(
            f"Cannot copy {name}: {error}. Check the permissions and the free disk space."
        ) from None
