"""Find the exception in an error message that may be a stack trace or a program's output.

It recognizes the traces of Python, Node.js, Java, .NET, Go and Rust. The text is untrusted, so every
pattern takes linear time.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from restante.inbox.events.error_masks import QUOTED

OMISSION = "[truncated]"
"""Marks the place where the server or an SDK removed text from a long message."""

_TERMINAL_CODE = re.compile(
    r"\x1b\[[0-9;?]{0,40}[A-Za-z]|\x1b\][^\x07\x1b\n]{0,500}(?:\x07|\x1b\\)"
)
_PYTHON_FRAME = re.compile(r'  File "[^"]*", line \d+(?:, in (.*))?$')
_PYTHON_HEADING = "Traceback (most recent call last):"
_GROUP_MEMBER = re.compile(r" {2,40}(?:\+-)?\+-{16} \d+ -{16}$")
_GROUP_MARGIN = re.compile(r" {2,40}[|+] ?")
_GROUP_TITLE = re.compile(r"([\w.]{1,200}): .* \((\d{1,9}) sub-exceptions?\)$")
_AT_FRAME = re.compile(r"\s{1,20}at \S")
_PREAMBLE = re.compile(r'Exception in thread "[^"]*" |Uncaught |Unhandled exception\. ')
_EXCEPTION = re.compile(r"[\w.$]{0,200}(?:Error|Exception|Throwable)(?: \[\w{1,80}\])?(?::|$)")
_CAUSE = re.compile(r"\s{0,20}(?:Caused by:|\[cause\]:|--->) ")
_GO_PANIC = re.compile(r"(?:panic|fatal error): ")
_GO_FRAME = re.compile(r"(?!panic\(|runtime\.)(\S{1,300})\([^()]*\)$")
_RUST_PANIC = re.compile(r"thread '[^']*' (?:\(\d+\) )?panicked at (.*)")
_ERROR_WORD = re.compile(
    r"\b(?:error|fatal|failed|cannot|denied|not found|timed out)\b", re.IGNORECASE
)
_MESSAGE_FIELD = re.compile(rf"""['"]message['"]: ?({QUOTED})""")
_KEPT_AT_START = 300
_KEPT_BEFORE_EXCEPTION = 400
_KEPT_OF_EXCEPTION = 600


@dataclass(frozen=True, slots=True)
class ParsedError:
    """The parts of an error message that say what went wrong.

    Attributes:
        summary: One line, such as `KeyError: 'currency'`.
        line: The index of the line that the summary comes from.
        is_trace: The message is a recognized stack trace.
        origin: The function or statement that raised the exception, without line numbers.
        related: The other exceptions of a chain or a group.
    """

    summary: str
    line: int
    is_trace: bool = True
    origin: str = ""
    related: tuple[str, ...] = ()


def clean_error(message: str) -> str:
    """Remove terminal color codes and surrounding blank lines, and end each line with LF."""
    text = _TERMINAL_CODE.sub("", message)
    return text.replace("\r\n", "\n").replace("\r", "\n").rstrip().lstrip("\n")


def summarize_error(message: str | None) -> str:
    """Return the line that names the error, with a JSON response reduced to its `message`."""
    summary = parse_error(message or "").summary.replace("\t", " ")
    before, _, body = summary.partition("{")
    return before + found[1][1:-1] if (found := _MESSAGE_FIELD.search(body)) else summary


def parse_error(message: str) -> ParsedError:
    """Find the exception in a message. Other text is summarized by a line that mentions an error."""
    lines = clean_error(message).split("\n")
    if len(lines) > 1:
        for parse in (_parse_python, _parse_rust, _parse_go, _parse_at_frames):
            if parsed := parse(lines):
                return parsed
    named = [index for index, line in enumerate(lines) if _EXCEPTION.match(line)]
    mentioned = [index for index, line in enumerate(lines) if _ERROR_WORD.search(line)]
    index = (named or mentioned or [0])[0]
    return ParsedError(_read_sentence(lines, index), index, is_trace=False)


def shorten_error(message: str, max_length: int) -> str:
    """Fit a message into `max_length` characters, keeping its start, its exception and its end.

    `OMISSION` replaces what was removed. `max_length` must be at least 1,500.
    """
    if len(message) <= max_length:
        return message
    text = clean_error(message)
    if len(text) <= max_length:
        return text
    if "\n" not in text:
        half = (max_length - len(OMISSION)) // 2
        return f"{text[:half]}{OMISSION}{text[-half:]}"
    gap = f"\n{OMISSION}\n"
    at = sum(len(line) + 1 for line in text.split("\n")[: parse_error(text).line])
    start, end = _line_start_after(text, at - _KEPT_BEFORE_EXCEPTION), at + _KEPT_OF_EXCEPTION
    head = "" if start <= _KEPT_AT_START else _cut_at_line_end(text[:_KEPT_AT_START]) + gap
    start = start if head else 0
    if len(head) + len(text) - start <= max_length:
        # The exception is near the end, so the remaining space goes to the frames before it.
        return head + text[_line_start_after(text, len(text) - max_length + len(head)) :]
    # The exception's first line stays even if it has to be cut.
    kept = head + text[start:at] + _cut_at_line_end(text[at:end]) + gap
    tail_start = len(text) - max_length + len(kept)
    return kept + (text[_line_start_after(text, tail_start) :] or text[tail_start:])


def _line_start_after(text: str, offset: int) -> int:
    if offset <= 0:
        return 0
    return text.find("\n", offset - 1) + 1 or len(text)


def _cut_at_line_end(text: str) -> str:
    return text.rpartition("\n")[0] or text


def _read_sentence(lines: Sequence[str], index: int) -> str:
    """Return a line. If it only introduces the next line, return both."""
    line = lines[index].strip()
    following = next((text.strip() for text in lines[index + 1 : index + 3] if text.strip()), "")
    if (
        line.endswith(":")
        and following not in ("", OMISSION)
        and not _AT_FRAME.match(lines[index + 1])
    ):
        return f"{line} {following}"
    return line


def _parse_python(lines: Sequence[str]) -> ParsedError | None:
    """Return the last exception, which is the one that ended the program or the handler."""
    found: list[ParsedError] = []
    last_outer = 0  # The index in `found` of the last exception that is not inside a group.
    bare = [line[m.end() :] if (m := _GROUP_MARGIN.match(line)) else line for line in lines]
    origin: str | None = None  # Set while the next unindented line is an exception.
    for index, line in enumerate(bare):
        if _GROUP_MEMBER.match(lines[index]):
            origin = ""
        elif frame := _PYTHON_FRAME.match(line):
            source = bare[index + 1] if index + 1 < len(bare) else ""
            origin = f"{frame[1]} {source.strip() if source.startswith('    ') else ''}"
        elif line == OMISSION:
            origin = None
        elif origin is not None and line[:1].strip() and not line.endswith(_PYTHON_HEADING):
            if not lines[index].startswith("    "):
                last_outer = len(found)
            found.append(ParsedError(_read_sentence(bare, index), index, origin=origin))
            origin = None
    if not found:
        return None
    raised = found[last_outer]
    summary = raised.summary
    members = [item for item in found[last_outer + 1 :] if not _GROUP_TITLE.match(item.summary)]
    if (group := _GROUP_TITLE.match(summary)) and members:
        # A group's own message, such as "unhandled errors in a TaskGroup", names no cause.
        raised, count = members[0], int(group[2])
        summary = f"{raised.summary} ({f'1 of {count} ' if count > 1 else ''}in {group[1]})"
    related = tuple(item.summary for item in found if item is not raised)
    return ParsedError(summary, raised.line, origin=raised.origin, related=related)


def _parse_rust(lines: Sequence[str]) -> ParsedError | None:
    for index, line in enumerate(lines):
        if panic := _RUST_PANIC.match(line):
            if panic[1].startswith("'"):  # Before Rust 1.73, the message came first, in quotes.
                text, _, place = panic[1][1:].rpartition("', ")
                text = text or place
            else:
                text, place = "".join(lines[index + 1 : index + 2]), panic[1]
            return ParsedError(f"panic: {text}", index, origin=place.partition(":")[0])
    return None


def _parse_go(lines: Sequence[str]) -> ParsedError | None:
    for index, line in enumerate(lines):
        if _GO_PANIC.match(line):
            frames = (_GO_FRAME.match(text) for text in lines[index + 1 :])
            origin = next((frame[1] for frame in frames if frame), None)
            return ParsedError(line, index, is_trace=origin is not None, origin=origin or "")
    return None


def _parse_at_frames(lines: Sequence[str]) -> ParsedError | None:
    """Parse a trace that has the exception first, and then frames that start with `at`."""
    first = next((index for index, line in enumerate(lines) if _AT_FRAME.match(line)), 0)
    if not first:
        return None
    bare = [line[m.end() :] if (m := _PREAMBLE.match(line)) else line for line in lines]
    # Node.js prints the source line, a caret and a blank line before an uncaught exception.
    carets = [i + 2 for i in range(first - 2) if set(lines[i].strip()) == {"^"}]
    named = [i for i in range(first) if bare[i] != lines[i] or _EXCEPTION.match(lines[i])]
    index = (carets or named or [first - 1])[0]
    related = tuple(line[m.end() :] for line in lines if (m := _CAUSE.match(line)))
    origin = re.sub(r":\d+", "", lines[first].strip().removesuffix(" {"))
    return ParsedError(_read_sentence(bare, index), index, origin=origin, related=related)
