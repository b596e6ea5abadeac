"""Pretend that root owns some files. The tests may not run as root, so they cannot use chown."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

USER_ID = 4242
"""The ID of the user who runs the command. It has no name."""


def give_to_root(monkeypatch: pytest.MonkeyPatch, *paths: Path) -> None:
    """Act as an ordinary user who owns all files, except for `paths` and the files below them.

    Opening or creating one of those fails with PermissionError.
    """

    def is_roots(path: Any) -> bool:
        return not isinstance(path, int) and any(map(Path(path).is_relative_to, paths))

    def with_owner(path: Any, **options: Any) -> SimpleNamespace:
        info = real_stat(path, **options)
        fields = {name: getattr(info, name) for name in dir(info) if name.startswith("st_")}
        return SimpleNamespace(**fields | {"st_uid": 0 if is_roots(path) else USER_ID})

    def deny(name: str) -> None:
        function = getattr(os, name)

        def call(path: Any, *args: Any, **options: Any) -> Any:
            if is_roots(path):
                raise PermissionError(errno.EACCES, "Permission denied", str(path))
            return function(path, *args, **options)

        monkeypatch.setattr(os, name, call)

    real_stat = os.stat
    monkeypatch.setattr(os, "stat", with_owner)
    monkeypatch.setattr(os, "geteuid", lambda: USER_ID)
    monkeypatch.setattr(os, "access", lambda path, *_, **__: not is_roots(path))
    deny("open")
    deny("mkdir")
