"""Shorten an error message without losing the exception, wherever a stack trace has it."""

from __future__ import annotations

import re
from itertools import takewhile

from restante_agent import jsontext

TRUNCATED = "[truncated]"
MAX_TRACE_BYTES = 16 * 1024

_COLOR = re.compile(r"\x1b\[[0-9;]{0,40}m")
# Python prints the exception after its last frame. Node.js, Java, Go and Rust print it first.
_PYTHON_FRAME = re.compile(r'^  File ".*\n(?>    .*\n)*+(?=\S)', re.MULTILINE)
_EXCEPTION = re.compile(
    r"^(?:panic: |fatal error: |thread '.*' .{0,30}panicked at |Exception in thread "
    r"| {4,40}\| (?![\w.]*Group:)[\w.]+: "
    r"|[\w.$]{0,200}(?:Error|Exception)(?: \[\w+\])?(?::|\r?$))",
    re.MULTILINE,
)
_ANY_FRAME = re.compile(
    r'^[ \t|]{1,40}(?:File "|at \S)|^goroutine \d|^stack backtrace:'
    r"|:\d+:in [`']"  # Ruby
    r"|Stack trace:|#\d+ (?:\{main\}|.{1,300}\(\d+\): )"  # PHP
    # A logger can put a prefix before each frame, or the whole trace into a JSON string.
    r'|File \\?".{1,300}", line \d|(?:  |\t|\\t)at \S.{0,300}:(?:line )?\d',
    re.MULTILINE,
)
_END_OF_EXCEPTION = re.compile(r"\n\s")


def split_trace(output: str) -> tuple[str, str | None]:
    """Return a program's exception and its whole stack trace, or else its output and None.

    The event's sender can read the first value, so it is empty if the exception is not recognized.
    """
    if not has_frames(output):
        return output, None
    if (at := find_exception(output)) is None:
        return "", output
    lines = _END_OF_EXCEPTION.split(output[at:], maxsplit=1)[0].split("\n")
    return "\n".join(takewhile(lambda line: not has_frames(line), lines)).strip(" |\r\n"), output


def has_frames(text: str) -> bool:
    """Return whether the text contains a frame of a stack trace."""
    return _ANY_FRAME.search(text) is not None


def find_exception(text: str) -> int | None:
    """Return the offset of the line that names a stack trace's exception, or None."""
    if frames := list(_PYTHON_FRAME.finditer(text)):
        return frames[-1].end()
    return match.start() if (match := _EXCEPTION.search(text)) else None


def remove_colors(text: str) -> str:
    """Remove terminal color codes."""
    return _COLOR.sub("", text)


def shorten_error(text: str, limit: int) -> str:
    """Fit a message into `limit` characters. Keep its start, the lines around its exception and its end."""
    if len(text) > limit:
        text = remove_colors(text)
    if len(text) <= limit:
        return text
    share, at = limit // 5, find_exception(text) or 0
    gap = f"\n{TRUNCATED}\n" if "\n" in text else TRUNCATED
    before = text[:at]
    if at > 2 * share:
        before = _first_lines(before, share) + gap + _last_lines(before, share)
    if len(before) + len(text) - at <= limit:
        return before + text[at:]
    kept = before + _first_lines(text[at:], 2 * share) + gap
    return kept + _last_lines(text, limit - len(kept))


def shorten_trace(trace: str) -> str:
    """Shorten a stack trace like a message, until its JSON text fits into `MAX_TRACE_BYTES`."""
    limit = MAX_TRACE_BYTES
    while len(jsontext.dumps(text := shorten_error(trace, limit))) > MAX_TRACE_BYTES:
        limit = limit * 3 // 4
    return text


def _first_lines(text: str, limit: int) -> str:
    return text[:limit].rpartition("\n")[0] or text[:limit]


def _last_lines(text: str, limit: int) -> str:
    return text[-limit:].partition("\n")[2] or text[-limit:]
