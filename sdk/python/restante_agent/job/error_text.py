"""Shorten an error message without losing the exception, wherever a stack trace has it."""

from __future__ import annotations

import re

from restante_agent import _json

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
# Source code is indented, in a box or quoted by Bash. Node.js ends a crash report with its version.
_NOT_A_MESSAGE = re.compile(r"[\s|\u2500-\u257f]|\W*$|Node\.js v\d|.{1,300}: line \d+: `")
_EXCEPTION_LINE = re.compile(r"(?:thread '.*:\r?\n)?[ |]*(.*)")  # Rust prints the location first.


def split_trace(output: str) -> tuple[str, str | None]:
    """Return one line of a program's output for the event's sender, and the output as a trace.

    The line is the exception, or else the last line, so an unknown trace format exposes at most one
    line. It is empty if it looks like a part of a trace. The trace is None if it adds nothing.
    """
    if (at := find_exception(output)) is not None and (match := _EXCEPTION_LINE.match(output, at)):
        line = match[1]
    else:
        line = "" if _ANY_FRAME.search(output) else output.rpartition("\n")[2]
    message = "" if _NOT_A_MESSAGE.match(line) or _ANY_FRAME.search(line) else line.rstrip()
    return message, None if message == output else output


def find_exception(text: str) -> int | None:
    """Return the offset of the line that names a stack trace's exception, or None."""
    if frames := list(_PYTHON_FRAME.finditer(text)):
        return frames[-1].end()
    return match.start() if (match := _EXCEPTION.search(text)) else None


def has_stack_trace(text: str) -> bool:
    """Return whether a program's output has both an exception and a stack frame."""
    return find_exception(text) is not None and _ANY_FRAME.search(text) is not None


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
    while len(_json.dumps(text := shorten_error(trace, limit))) > MAX_TRACE_BYTES:
        limit = limit * 3 // 4
    return text


def _first_lines(text: str, limit: int) -> str:
    return text[:limit].rpartition("\n")[0] or text[:limit]


def _last_lines(text: str, limit: int) -> str:
    return text[-limit:].partition("\n")[2] or text[-limit:]
