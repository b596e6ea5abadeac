"""Let long computations give way to the other requests of the process.

The server runs all requests on one event loop, so a loop over a large input delays every other
request. Such loops call `checkpoint`, which does nothing unless the server has set a handler.
Other code may run at a checkpoint, just as it may during a database query.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

T = TypeVar("T")

_handler: Callable[[], None] | None = None


def set_checkpoint_handler(handler: Callable[[], None] | None) -> None:
    """Set the function that decides, at each checkpoint in this process, whether to give way."""
    global _handler  # noqa: PLW0603 - There is one event loop per process.
    _handler = handler


def checkpoint() -> None:
    """Let other requests run, if the caller has used the processor for too long."""
    if _handler is not None:
        _handler()


def cooperative(items: Iterable[T]) -> Iterator[T]:
    """Yield the items, with a checkpoint after each."""
    for item in items:
        yield item
        if _handler is not None:
            _handler()
