"""Show the progress of a long command on standard error.

A terminal gets one line that is redrawn in place and erased at the end. A log file or a pipe gets
a plain line every few seconds. Standard output is never used, so `--json` stays valid.

Example:
    with Progress("Verifying the audit log", unit="entries") as progress:
        for batch in batches:
            progress.advance(len(batch))
"""

from __future__ import annotations

import os
import shutil
import sys
import threading
import time
from contextlib import suppress
from typing import Self, TextIO

TERMINAL_INTERVAL_SECONDS = 0.2
LOG_INTERVAL_SECONDS = 5.0
_ERASE_LINE = "\r\x1b[K"


class Progress:
    """A context manager that reports how far a command has come.

    A timer writes the reports, so the elapsed time keeps moving during one long statement, and a
    command that ends within the first interval prints nothing.

    Args:
        label: The current step, such as "Copying events".
        total: The expected count, if it is known.
        unit: The plural of the thing that is counted, such as "rows".
    """

    def __init__(self, label: str, *, total: int | None = None, unit: str = "") -> None:
        self._label, self._total, self._unit = label, total, unit
        self._done = 0
        self._stream: TextIO = sys.stderr
        self._live = self._stream.isatty() and os.environ.get("TERM") != "dumb"
        self._started_at = time.monotonic()
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._timer = threading.Thread(target=self._report_until_stopped, daemon=True)

    def __enter__(self) -> Self:
        self._timer.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._timer.join()
        if self._live:
            self._write("")

    def advance(self, count: int = 1) -> None:
        """Add `count` to the work that is done."""
        self._done += count

    def update(self, done: int, *, total: int | None = None) -> None:
        """Set the work that is done, and the total if it is given."""
        self._done = done
        if total is not None:
            self._total = total

    def start_step(self, label: str, *, total: int | None = None, unit: str = "") -> None:
        """Begin the next step, and count from zero."""
        with self._lock:
            self._label, self._total, self._unit, self._done = label, total, unit, 0

    def print_line(self, line: str) -> None:
        """Print a message that stays visible above the progress line."""
        self._write(f"{line}\n")

    def describe(self) -> str:
        """Return a report such as "Copying events: 500 of 2,000 rows (25%)", with the time."""
        minutes, seconds = divmod(int(time.monotonic() - self._started_at), 60)
        elapsed = f"{minutes}:{seconds:02} elapsed"
        with self._lock:
            label, done, total, unit = self._label, self._done, self._total, self._unit
        if total:
            total = max(total, done)  # A total can be an estimate.
            count = f"{done:,} of {total:,} {unit}".rstrip() + f" ({100 * done // total}%)"
        elif done or unit:
            count = f"{done:,} {unit}".rstrip()
        else:
            return f"{label}: {elapsed}"
        return f"{label}: {count}, {elapsed}"

    def _report_until_stopped(self) -> None:
        interval = TERMINAL_INTERVAL_SECONDS if self._live else LOG_INTERVAL_SECONDS
        while not self._stopped.wait(interval):
            if self._live:  # A line that wraps could not be redrawn.
                self._write(self.describe()[: shutil.get_terminal_size().columns - 1])
            else:
                self.print_line(self.describe())

    def _write(self, text: str) -> None:
        # A closed standard error must not stop the work.
        with self._lock, suppress(OSError, ValueError):
            self._stream.write(_ERASE_LINE + text if self._live else text)
            self._stream.flush()
