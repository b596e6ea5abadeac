"""Stack traces of several languages, each with the summary that it must get."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from pathlib import Path

_RECORDED = {
    "go": "panic: runtime error: index out of range [5] with length 3",
    "java": "java.lang.IllegalStateException: Cannot charge invoice 4711",
    "node": "TypeError: Cannot read properties of undefined (reading 'currency')",
    "node_cause": "Error: Cannot load rates",
    "rust": "panic: called `Result::unwrap()` on an `Err` value: ParseIntError { kind: InvalidDigit }",
}
MISSING_KEY = "KeyError: 'currency'"


class CardDeclined(Exception):
    """An exception whose name does not end in Error."""


def capture_trace(function: Callable[[], object]) -> str:
    """Return the traceback of the exception that `function` raises."""
    try:
        function()
    except Exception:  # noqa: BLE001 - any exception will do
        return traceback.format_exc()
    raise AssertionError


def without_group(summary: str) -> str:
    """Remove the note about an exception group, which shortening may lose."""
    return summary.removesuffix(" (1 of 2 in ExceptionGroup)")


def read_currency() -> str:
    invoice: dict[str, str] = {}
    return invoice["currency"]


def raise_deep(error: Exception, depth: int = 30) -> None:
    """Raise `error` below many frames. They alternate, so that Python does not collapse them."""
    if not depth:
        raise error
    if depth % 2:
        raise_deep(error, depth - 1)
    else:
        raise_deep(error, depth=depth - 1)


def _raise_chained() -> None:
    try:
        read_currency()
    except KeyError as cause:
        error = ValueError("Invalid invoice\nRetryError: this line is part of the message")
        error.add_note("NoteError: this line is a note")
        raise error from cause


def _raise_group() -> None:
    try:
        read_currency()
    except KeyError as member:
        inner = ExceptionGroup("inner", [member])
    raise ExceptionGroup("unhandled errors in a TaskGroup", [inner, OSError("disk full")])


def _raise_after_group() -> None:
    try:
        _raise_group()
    except ExceptionGroup as group:
        raise RuntimeError("The batch failed") from group


TRACES: dict[str, tuple[str, str]] = {
    "python": (capture_trace(read_currency), MISSING_KEY),
    "python_chain": (capture_trace(_raise_chained), "ValueError: Invalid invoice"),
    "python_group": (capture_trace(_raise_group), f"{MISSING_KEY} (1 of 2 in ExceptionGroup)"),
    "python_after_group": (capture_trace(_raise_after_group), "RuntimeError: The batch failed"),
    "python_syntax": (
        capture_trace(lambda: compile("a b", "handler.py", "exec")),
        "SyntaxError: invalid syntax",
    ),
    "python_deep": (capture_trace(lambda: raise_deep(KeyError("currency"))), MISSING_KEY),
    "python_long_message": (
        capture_trace(lambda: raise_deep(CardDeclined("No funds\n" + "response line\n" * 900))),
        f"{__name__}.CardDeclined: No funds",
    ),
    **{
        name: ((Path(__file__).parent / "traces" / f"{name}.txt").read_text(), summary)
        for name, summary in _RECORDED.items()
    },
}

LOG_LINES = "".join(f"INFO loaded row {number}\n" for number in range(300))
VARIANTS: dict[str, Callable[[str], str]] = {
    "plain": lambda text: text,
    "crlf": lambda text: text.replace("\n", "\r\n"),
    "colored": lambda text: "".join(f"\x1b[1;31m{line}\x1b[0m\n" for line in text.splitlines()),
    "between_logs": lambda text: LOG_LINES + text + LOG_LINES,
}
