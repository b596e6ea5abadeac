"""A harness's process, which writes one JSON record per line."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import IO, Any

from restante_agent.runner.listener.child_process import (
    MAX_STDOUT_BYTES,
    PIPE_CLOSE_SECONDS,
    ChildProcess,
)

Record = dict[str, Any]


class HarnessProcess(ChildProcess):
    """A child process whose input stays open, and whose output is read while it runs."""

    def __init__(
        self,
        argv: Sequence[str],
        environ: Mapping[str, str],
        folder: Path,
        secrets: Sequence[str] = (),
    ) -> None:
        self._input: SimpleQueue[bytes] = SimpleQueue()
        self._records: SimpleQueue[Record | None] = SimpleQueue()
        super().__init__(
            argv, environ, stdin=iter(self._input.get, b""), cwd=folder, secrets=secrets
        )

    def write_line(self, text: str) -> None:
        self._input.put(f"{text}\n".encode(errors="replace"))

    def close_input(self) -> None:
        self._input.put(b"")

    def read_record(self) -> Record | None:
        """Return the next record, an empty one after a silent second, or None at the end."""
        had_exited = self.has_exited  # A background process can keep the pipe open.
        try:
            return self._records.get(timeout=PIPE_CLOSE_SECONDS)
        except Empty:
            return None if had_exited else {}

    def hide_secrets(self, text: str) -> str:
        return self._decode_error(text.encode(errors="replace"))

    def _read_stdout(self, pipe: IO[bytes]) -> None:
        while line := pipe.readline(MAX_STDOUT_BYTES):
            with suppress(ValueError, RecursionError):
                if isinstance(record := json.loads(line), dict) and not self.was_terminated:
                    self._records.put(record)
        self._records.put(None)
