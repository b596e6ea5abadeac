"""Test the progress reports of long commands."""

from __future__ import annotations

import io
import threading

import pytest

from restante_server.cli import progress
from restante_server.cli.progress import Progress


class Stream(io.StringIO):
    """Standard error, which signals once it has received a report of the finished work."""

    def __init__(self, *, is_terminal: bool) -> None:
        super().__init__()
        self.is_terminal = is_terminal
        self.reported = threading.Event()

    def isatty(self) -> bool:
        return self.is_terminal

    def flush(self) -> None:
        if "Copying: 500 of 2,000 rows (25%)" in self.getvalue():
            self.reported.set()


@pytest.mark.parametrize("is_terminal", [True, False])
def test_only_a_terminal_gets_a_line_that_is_redrawn(
    monkeypatch: pytest.MonkeyPatch, *, is_terminal: bool
) -> None:
    stream = Stream(is_terminal=is_terminal)
    monkeypatch.setattr("sys.stderr", stream)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr(progress, "TERMINAL_INTERVAL_SECONDS", 0.001)
    monkeypatch.setattr(progress, "LOG_INTERVAL_SECONDS", 0.001)
    with Progress("Copying", total=2000, unit="rows") as display:
        display.advance(500)
        assert stream.reported.wait(60)
    assert stream.getvalue().endswith("\r\x1b[K" if is_terminal else "elapsed\n")
    assert ("\x1b" in stream.getvalue()) is is_terminal
