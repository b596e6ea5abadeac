"""Explain errors about the files of another user, which a command under sudo leaves behind."""

from __future__ import annotations

import os
import shlex
import sys
from contextlib import suppress
from pathlib import Path

from restante_agent.errors import ConfigurationError


def belongs_to_another_user(info: os.stat_result) -> bool:
    return info.st_uid != _get_user_id()


def check_files(directory: Path) -> None:
    """Raise ConfigurationError if this user cannot write another user's file in a state directory."""
    for path in directory.iterdir():
        with suppress(FileNotFoundError):  # Another worker's temporary file has disappeared.
            if not os.access(path, os.R_OK | os.W_OK) and belongs_to_another_user(
                info := path.stat()
            ):
                raise ConfigurationError(
                    f"{path} belongs to {get_user_name(info.st_uid)}. {_suggest_chown(directory)}"
                )


def describe_owner(path: Path | str | None) -> str:
    """Return sentences to append to an error about `path`, if another user owns it, or else "".

    They name the owner and a remedy. If `path` is missing, they are about its nearest folder.
    """
    if path is None:
        return ""
    existing = _get_existing(Path(path))
    if not belongs_to_another_user(info := existing.stat()):
        return ""
    owner = get_user_name(info.st_uid)
    if _get_user_id() == 0:
        return f" {existing} belongs to {owner}. Run the command as that user, without sudo."
    if (target := _find_path_to_take_over(existing)) is None:
        return f" {existing} belongs to {owner}. Run the command as that user, or use another path."
    return f" {target} belongs to {owner}. {_suggest_chown(target)}"


def _suggest_chown(path: Path) -> str:
    return f"Run `sudo chown -R {get_user_name(_get_user_id())} {shlex.quote(str(path))}`."


def _get_user_id() -> int:
    """Return this process's user. Windows has no IDs, and reports 0 as the owner of every file."""
    return os.geteuid() if hasattr(os, "geteuid") else 0


def _get_existing(path: Path) -> Path:
    """Return `path`, or else the nearest folder above it that this user can see."""
    path = path.absolute()
    return next(filter(os.path.exists, (path, *path.parents)))


def _find_path_to_take_over(path: Path) -> Path | None:
    """Return the highest of the other user's paths in a folder of this user, or None.

    Any other path can belong to the system, whose owner must not be changed.
    """
    for child in (path, *path.parents):
        if not belongs_to_another_user(child.parent.stat()):
            return child
    return None


def get_user_name(user_id: int) -> str:
    """Return a user's name, or the ID of a user who has none."""
    if sys.platform != "win32":
        with suppress(ImportError, KeyError):
            import pwd  # noqa: PLC0415 - Windows lacks it.

            return pwd.getpwuid(user_id).pw_name
    return str(user_id)
