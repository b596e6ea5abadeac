"""Let long computations give way to the other requests of the process.

The server runs all requests on one event loop, so a loop over a large input delays every other
request. Such loops call `checkpoint`, which does nothing unless the server has set a handler.
Other code may run at a checkpoint, just as it may during a database query.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from time import perf_counter
from typing import TypeVar

T = TypeVar("T")

HANDLER_INTERVAL_SECONDS = 0.00025
"""The least time between two calls of the handler, which costs more than most loop iterations."""

_handler: Callable[[], None] | None = None
_next_call = 0.0


def set_checkpoint_handler(handler: Callable[[], None] | None) -> None:
    """Set the function that decides, at the checkpoints of this process, whether to give way."""
    global _handler, _next_call
    _handler, _next_call = handler, 0.0


def checkpoint() -> None:
    """Let other requests run, if the caller has used the processor for too long."""
    global _next_call  # noqa: PLW0603 - There is one event loop per process.
    if _handler is not None and (now := perf_counter()) >= _next_call:
        _next_call = now + HANDLER_INTERVAL_SECONDS
        _handler()


def cooperative(items: Iterable[T]) -> Iterator[T]:
    """Yield the items, with a checkpoint after each."""
    for item in items:
        yield item
        checkpoint()
