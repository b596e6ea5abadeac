"""Copy, check and replace the file of a SQLite database, for `restante db backup` and `restore`.

Both commands work on a temporary copy, which gets its final name only when it is complete.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from restante.errors import RestanteError
from restante.operations.instance_dir import make_database_file
from restante.storage.upgrade import VERSION_TABLE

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


def replace_database(database_file: Path, copy: Path) -> Path | None:
    """Put `copy` in the database's place. Return the new path of the old database, if any.

    Raises:
        DatabaseFileError: Another program has the database open, and would write to the old file.
    """
    kept = None
    if database_file.exists():
        _merge_log(database_file)
        names = (Path(f"{database_file}.replaced-{number}") for number in count(1))
        kept = next(name for name in names if not name.exists())
        kept.hardlink_to(database_file)
        if _get_log(database_file).exists():
            _get_log(database_file).rename(_get_log(kept))
    # SQLite would apply a log that was left behind to the new file.
    for suffix in ("-wal", "-shm", "-journal"):
        Path(f"{database_file}{suffix}").unlink(missing_ok=True)
    _move(copy, database_file)
    return kept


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
    with _connect(file) as connection:
        try:
            connection.execute("PRAGMA journal_mode=DELETE")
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
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _get_log(file: Path) -> Path:
    return Path(f"{file}-wal")


@contextmanager
def _create_temporary_file(target: Path) -> Iterator[Path]:
    """Yield an empty private file on the file system of `target`, whose folder need not exist."""
    parent = next(folder for folder in target.absolute().parents if folder.exists())
    with TemporaryDirectory(prefix="restante-unfinished-", dir=parent) as folder:
        file = Path(folder, "copy.db")
        make_database_file(file)
        yield file


@contextmanager
def _connect(file: Path, *, shown_as: Path | None = None) -> Iterator[sqlite3.Connection]:
    name = shown_as or file
    try:
        with closing(sqlite3.connect(file)) as connection:
            yield connection
    except sqlite3.Error as error:
        if error.sqlite_errorcode in _DAMAGE_CODES:
            raise DatabaseFileError(_DAMAGED.format(name)) from None
        if error.sqlite_errorcode == sqlite3.SQLITE_BUSY:
            raise DatabaseFileError(f"Another program is using {name}. Stop it first.") from None
        raise DatabaseFileError(
            f"Cannot copy {name}: {error}. Check the permissions and the free disk space."
        ) from None
