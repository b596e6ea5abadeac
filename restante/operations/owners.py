"""Explain errors about the files of another user, which a command under sudo leaves behind."""

from __future__ import annotations

import os
import pwd
import shlex
from pathlib import Path

from restante.errors import RestanteError


def check_owner(database_file: Path) -> None:
    """Raise RestanteError if another user owns a SQLite file or its folder, which this user needs."""
    for path in filter(os.path.exists, (database_file.parent, database_file)):
        if not os.access(path, os.R_OK | os.W_OK) and (advice := describe_owner(path)):
            raise RestanteError(f"Cannot use the database {database_file}.{advice}")


def describe_owner(path: Path | str) -> str:
    """Return sentences to append to an error about `path`, if another user owns it, or else "".

    They name the owner and a remedy. If `path` is missing, they are about its nearest folder.
    """
    path = Path(path).absolute()
    existing = next(filter(os.path.exists, (path, *path.parents)))
    owner_id = existing.stat().st_uid
    if os.geteuid() in (0, owner_id):
        return ""
    user = _get_user_name(os.geteuid())
    advice = f" {existing} belongs to {_get_user_name(owner_id)}. Run the command as that user, or"
    if existing != path:  # It can be a folder of the system, whose owner must not be changed.
        return f"{advice} use a path that belongs to {user}."
    return f"{advice} run `sudo chown -R {user} {shlex.quote(str(path))}`."


def _get_user_name(user_id: int) -> str:
    try:
        return pwd.getpwuid(user_id).pw_name
    except KeyError:
        return str(user_id)
