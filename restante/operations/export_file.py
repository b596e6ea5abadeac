"""The file of a tenant export, which an interrupted export can continue.

The file starts with a header and ends with a footer. In between, a checkpoint follows every few
thousand records. Resuming cuts the file after its last complete checkpoint, which also removes a
line that was only partly written.
"""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import orjson

from restante.errors import RestanteError
from restante.operations.export_records import format_record

if sys.platform != "win32":
    import fcntl

FORMAT = "restante-tenant-export"
HEADER, CHECKPOINT, FOOTER = "header", "checkpoint", "footer"
_HEADER_START = format_record(HEADER, {"format": FORMAT}).removesuffix(b"}}\n")
_MARKER_STARTS = tuple(b'{"type":"%s",' % kind.encode() for kind in (CHECKPOINT, FOOTER))
_MAX_HEADER_BYTES = 8_192


class ExportError(RestanteError):
    """The export cannot be written to this file."""


class ExportFile:
    """An open and locked export file.

    Attributes:
        header: The data of the header that the file already had, or None if it was empty.
        marker: The last complete checkpoint or footer that the file already had, or None.
    """

    def __init__(self, path: Path, descriptor: int) -> None:
        self.path = path
        self.header: dict[str, Any] | None = None
        self.marker: dict[str, Any] | None = None
        self._descriptor = descriptor
        self._valid_bytes = 0
        self._read()

    def discard_unfinished_part(self) -> None:
        """Make the file private, and cut it after its last checkpoint. Call this before writing."""
        self.path.chmod(0o600)
        os.ftruncate(self._descriptor, self._valid_bytes)
        os.lseek(self._descriptor, self._valid_bytes, os.SEEK_SET)

    def write(self, lines: bytes) -> None:
        """Append lines."""
        rest = memoryview(lines)
        while rest:
            rest = rest[os.write(self._descriptor, rest) :]

    def write_marker(self, kind: str, data: Mapping[str, Any]) -> None:
        """Append a header, checkpoint or footer, once everything before it is safely on disk."""
        os.fsync(self._descriptor)
        self.write(format_record(kind, data))
        os.fsync(self._descriptor)

    def _read(self) -> None:
        with open(self._descriptor, "rb", closefd=False) as file:
            first = file.readline(_MAX_HEADER_BYTES)
            is_torn = not first.endswith(b"\n") and len(first) < _MAX_HEADER_BYTES
            if is_torn and _HEADER_START.startswith(first[: len(_HEADER_START)]):
                return
            if not first.startswith(_HEADER_START):
                raise self._refuse("already exists and is not a Restante export")
            self.header = self._parse(first)["data"]
            self._valid_bytes = offset = len(first)
            for line in file:
                offset += len(line)
                if line.startswith(_MARKER_STARTS) and line.endswith(b"\n"):
                    self.marker, self._valid_bytes = self._parse(line), offset

    def _parse(self, line: bytes) -> dict[str, Any]:
        try:
            parsed: dict[str, Any] = orjson.loads(line)
        except orjson.JSONDecodeError:
            raise self._refuse("is a damaged export") from None
        return parsed

    def _refuse(self, problem: str) -> ExportError:
        return refuse_file(self.path, problem)


def refuse_file(path: Path, problem: str) -> ExportError:
    """Return the error for an existing file that the export must not change."""
    return ExportError(f"{path} {problem}, so it was left unchanged. Choose another file.")


@contextmanager
def open_export(path: Path) -> Iterator[ExportFile]:
    """Open or create an export file, without changing its content.

    Raises:
        ExportError: The file holds something else or is in use, or reading or writing failed.
    """
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | getattr(os, "O_BINARY", 0), 0o600)
    except OSError as error:
        raise ExportError(
            f"Cannot open {path} for writing: {error.strerror}. Choose a file in an existing "
            "folder that you can write to."
        ) from None
    try:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise refuse_file(path, "is not a regular file")
        _lock(path, descriptor)
        yield ExportFile(path, descriptor)
    except OSError as error:
        raise ExportError(
            f"Cannot write to {path}: {error.strerror or error}. The export is incomplete. Fix the "
            "problem, then run the same command again to continue."
        ) from None
    finally:
        os.close(descriptor)


def _lock(path: Path, descriptor: int) -> None:
    if sys.platform != "win32":
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise refuse_file(path, "is being written by another export") from None
