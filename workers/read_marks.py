"""Write the read marks that this process's requests have buffered."""

from __future__ import annotations

from collections.abc import Mapping

from restante.inbox.read_marks import FLUSH_INBOXES, Marks, ReadBuffer, write_marks
from restante.storage.transaction import Database
from workers.service import EXPECTED, Service, log


class ReadMarks(Service):
    """Flushes a `ReadBuffer`. Marks stay in the buffer until their write has committed."""

    name = "read_marks"
    pause_seconds = 0.5

    def __init__(self, database: Database, buffer: ReadBuffer) -> None:
        super().__init__()
        self._database = database
        self._buffer = buffer

    def run_once(self) -> Mapping[str, int]:
        if marks := self._buffer.due():
            self._write(marks)
        return {"inboxes": len(marks), "more": int(len(marks) == FLUSH_INBOXES)}

    def finish(self) -> None:
        try:
            while marks := self._buffer.due(throttled=False):
                self._write(marks)
        except EXPECTED as error:
            log.warning(
                "Could not save buffered read marks.",
                extra={"verb": "read_marks_lost", "error": type(error).__name__},
            )

    def _write(self, marks: Marks) -> None:
        self._database.run(lambda session: write_marks(session, marks))
        self._buffer.confirm(marks)
