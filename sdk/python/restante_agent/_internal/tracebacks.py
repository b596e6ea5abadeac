"""Keep credentials out of error reports, which include the local variables of each frame.

A credential has to be plain text in many frames, including those of the HTTP client and the database
driver. So each entry point to such code has `hide_locals`, and an object that carries a credential
beyond that code leaves it out of its `repr`.
"""

from __future__ import annotations

import inspect
import sys
import traceback
from collections.abc import Callable, Generator
from functools import wraps
from types import FrameType, FunctionType, TracebackType
from typing import Any, TypeVar, cast

Function = TypeVar("Function", bound=Callable[..., Any])


def hide_locals(function: Function) -> Function:
    """Decorate a function, so that the stack traces of its errors have no local variables.

    They keep their files, functions and lines. The caller's frames are not changed, and neither is
    an error that the caller is handling.
    """

    def call(*args: Any, **kwargs: Any) -> Any:
        handled = sys.exception()
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            _remove_locals(error, keep=handled)
            raise

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        handled = sys.exception()
        try:
            return await function(*args, **kwargs)
        except BaseException as error:
            _remove_locals(error, keep=handled)
            raise

    wrapper = call_async if inspect.iscoroutinefunction(function) else call
    return cast("Function", wraps(function)(wrapper))


def _remove_locals(first: BaseException, *, keep: BaseException | None) -> None:
    """Remove the local variables from an error, its causes and the members of its groups."""
    pending: list[BaseException | None] = [first]
    seen = {id(keep)}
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
        co_filename=frame.f_code.co_filename,
        co_name=frame.f_code.co_name,
        co_firstlineno=line,
    )
    generator = FunctionType(code, {"__name__": frame.f_globals.get("__name__")})()
    return cast("FrameType", generator.gi_frame)


def _empty_generator() -> Generator[None]:
    yield
