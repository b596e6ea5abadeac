"""Small private files that let a later run continue where an earlier one stopped."""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from restante_agent._internal.files import make_private_directory, sync_directory, write_private

KEEP_SECONDS = 30 * 24 * 60 * 60


class RecordStore:
    """JSON objects in one file per key, so that several listeners need no lock.

    A key is any JSON value. Only its hash is stored.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def get(self, key: object) -> dict[str, Any]:
        """Return a record, which is empty if it is missing or damaged."""
        return _read_record(self._get_path(key))

    def __iter__(self) -> Iterator[dict[str, Any]]:
        return map(_read_record, self._directory.glob("*.json"))

    def put(self, key: object, record: dict[str, Any]) -> Path:
        """Replace a record atomically and durably, and return its file."""
        make_private_directory(self._directory)
        write_private(path := self._get_path(key), json.dumps(record).encode())
        return path

    def delete(self, key: object) -> bool:
        """Delete a record durably. Of several callers, only one gets True."""
        with suppress(FileNotFoundError):
            self._get_path(key).unlink()
            sync_directory(self._directory)
            return True
        return False

    def prune(self) -> None:
        """Delete the records that were last written more than `KEEP_SECONDS` ago."""
        make_private_directory(self._directory)
        for path in self._directory.iterdir():
            with suppress(FileNotFoundError):
                if path.stat().st_mtime < time.time() - KEEP_SECONDS:
                    path.unlink()

    def _get_path(self, key: object) -> Path:
        return self._directory / f"{hash_json(key)}.json"


def _read_record(path: Path) -> dict[str, Any]:
    try:
        return dict(json.loads(path.read_bytes()))
    except (FileNotFoundError, TypeError, ValueError):
        return {}


def hash_json(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()
