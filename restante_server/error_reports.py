"""Keep credentials out of error reports, which include the local variables of each frame.

Almost any frame of the server can hold a credential, if only in the request's headers. So an error
loses all local variables before it reaches a place where a tracker such as Sentry gets it: a log
record, Flask's signal for unhandled errors, or the caller of an entry point.
"""

from __future__ import annotations

import logging
import traceback
from collections.abc import Callable, Generator
from functools import cache, wraps
from types import FrameType, FunctionType, TracebackType
from typing import Any, ParamSpec, TypeVar, cast

P = ParamSpec("P")
T = TypeVar("T")


class LoggedError(Exception):
    """The exception of a record that has none. Sentry would otherwise report the running stack."""


@cache
def hide_locals_in_logs() -> None:
    """Remove the local variables from the errors in this process's log records, for any logger."""
    create_record = logging.getLogRecordFactory()

    def create_safe_record(*args: Any, **kwargs: Any) -> logging.LogRecord:
        record = create_record(*args, **kwargs)
        error = record.exc_info[1] if record.exc_info else None
        if error is None and (record.levelno or 0) >= logging.ERROR:
            error = LoggedError(record.msg)
        if error is not None:
            remove_locals(error)
            record.exc_info = (type(error), error, error.__traceback__)
        return record

    logging.setLogRecordFactory(create_safe_record)


def hide_locals(function: Callable[P, T]) -> Callable[P, T]:
    """Decorate an entry point, so that the stack traces of its errors have no local variables."""

    @wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            remove_locals(error)
            raise

    return call


def remove_locals(first: BaseException) -> None:
    """Remove the local variables from an error, its causes and the members of its groups.

    Their stack traces keep their files, functions and lines.
    """
    pending: list[BaseException | None] = [first]
    seen = set()
    while pending:
        if (error := pending.pop()) is None or id(error) in seen:
            continue
        seen.add(id(error))
        copy = None
        for frame, line in reversed(list(traceback.walk_tb(error.__traceback__))):
            copy = TracebackType(copy, _copy_without_locals(frame, line or 0), 0, line or 0)
        error.with_traceback(copy)
        pending += (error.__cause__, error.__context__)
        if isinstance(error, BaseExceptionGroup):
            pending += error.exceptions


def _copy_without_locals(frame: FrameType, line: int) -> FrameType:
    """Return an empty frame at the same place. `frame.clear` would fail for a running frame."""
    code = _empty_generator.__code__.replace(
        co_filename=frame.f_code.co_filename, co_name=frame.f_code.co_name, co_firstlineno=line
    )
    generator = FunctionType(code, {"__name__": frame.f_globals.get("__name__")})()
    return cast("FrameType", generator.gi_frame)


def _empty_generator() -> Generator[None]:
    yield
