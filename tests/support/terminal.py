"""Run an interactive program in a pseudo-terminal."""

from __future__ import annotations

import fcntl
import os
import re
import subprocess
import termios
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from threading import Thread

from tests.support.processes import Process, die_with_parent

_ESCAPE_SEQUENCE = re.compile(r"\x1b(\[[0-?]*[ -/]*[@-~]|\][^\a\x1b]*(\a|\x1b\\)|[()].|.)")
# Programs wait for the answers to these queries: the cursor's position and the terminal's type.
_ANSWERS = {b"\x1b[6n": b"\x1b[1;1R", b"\x1b[c": b"\x1b[?62c"}


class Terminal(Process):
    """A program with a terminal of its own. Everything that it draws goes to `log`."""

    def __init__(
        self, argv: Sequence[str | Path], *, log: Path, env: Mapping[str, str], cwd: Path
    ) -> None:
        self.log, tie = log, die_with_parent()
        self._keyboard, terminal = os.openpty()
        termios.tcsetwinsize(terminal, (40, 120))

        def attach() -> None:
            fcntl.ioctl(0, termios.TIOCSCTTY, 0)
            if tie is not None:
                tie()

        log.write_bytes(b"")
        self.popen = subprocess.Popen(
            [str(part) for part in argv],
            stdin=terminal,
            stdout=terminal,
            stderr=terminal,
            env={**env, "TERM": "xterm-256color"},
            cwd=cwd,
            start_new_session=True,
            preexec_fn=attach,
        )
        os.close(terminal)
        Thread(target=self._record, daemon=True).start()

    def type(self, keys: str) -> None:
        os.write(self._keyboard, keys.encode())

    def has_shown(self, text: str) -> bool:
        """Return whether the text was drawn. Spaces are ignored, because cursor moves replace them."""
        return "".join(text.split()) in "".join(self._read_text().split())

    def tail(self, lines: int = 30) -> str:
        return " ".join(self._read_text().split())[-lines * 120 :]

    def _read_text(self) -> str:
        return _ESCAPE_SEQUENCE.sub(" ", self.log.read_text(errors="replace"))

    def _record(self) -> None:
        with self.log.open("ab", buffering=0) as sink, suppress(OSError):
            while output := os.read(self._keyboard, 65_536):
                sink.write(output)
                for query, answer in _ANSWERS.items():
                    if query in output:
                        os.write(self._keyboard, answer)
        os.close(self._keyboard)
