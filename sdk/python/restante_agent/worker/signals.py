"""Stopping workers on SIGTERM and SIGINT, without taking these signals from the application."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Thread, current_thread, main_thread
from types import FrameType
from typing import Any, Protocol

from restante_agent._internal.process_state import after_fork


class Stoppable(Protocol):
    """A worker that counts the calls of its `stop` method."""

    stop_requests: int

    def stop(self) -> None: ...


_workers: list[Stoppable] = []
_replaced_handlers: dict[int, Any] = {}


@contextmanager
def stop_on_signals(worker: Stoppable) -> Iterator[None]:
    """Stop `worker` on a signal during the block. The application's handler still runs first."""
    if current_thread() is not main_thread():  # Python allows signal handlers only there.
        yield
        return
    _workers.append(worker)
    for number in (signal.SIGTERM, signal.SIGINT):
        # A handler that C code installed appears as None, and could not be restored.
        if number not in _replaced_handlers and (handler := signal.getsignal(number)) is not None:
            _replaced_handlers[number] = handler
            signal.signal(number, _on_signal)
    try:
        yield
    finally:
        _workers[:] = [other for other in _workers if other is not worker]
        if not _workers:
            _restore_handlers()


def _on_signal(number: int, frame: FrameType | None) -> None:
    before = [(worker, worker.stop_requests) for worker in _workers]
    if _is_application_handler(_replaced_handlers.get(number)):
        _replaced_handlers[number](number, frame)
    for worker, stop_requests in before:
        if worker.stop_requests == stop_requests:  # A second request would skip the drain.
            # Use a new thread, because the interrupted one may be changing the worker's state.
            Thread(target=worker.stop, daemon=True).start()


def _is_application_handler(handler: object) -> bool:
    """Return False for the defaults of Python and of event loops, which would end the run at once."""
    module = getattr(getattr(handler, "func", handler), "__module__", None) or ""
    return callable(handler) and module.partition(".")[0] not in ("_signal", "asyncio", "trio")


@after_fork  # A child has no running worker, so it would ignore these signals.
def _restore_handlers() -> None:
    for number, handler in _replaced_handlers.items():
        if signal.getsignal(number) is _on_signal:
            signal.signal(number, handler)
    _replaced_handlers.clear()
    _workers.clear()
