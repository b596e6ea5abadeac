"""Stopping workers on SIGTERM, on SIGINT and at exit, while the application stays in charge."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event, Thread, current_thread, main_thread
from types import FrameType
from typing import Any, Protocol

from restante_agent._internal.logs import log
from restante_agent._internal.process_state import ProcessLocal, after_fork

OTHER_THREADS_SECONDS = 3.0
"""After a signal, how long other threads may keep the process alive once the main one has ended."""


class Stoppable(Protocol):
    """One run of a worker. Any thread may stop it."""

    @property
    def is_stopping(self) -> bool: ...
    def stop(self, source: str) -> None: ...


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
    if _is_application_handler(_replaced_handlers.get(number)):
        _replaced_handlers[number](number, frame)
    elif _has_other_threads():
        Thread(target=_repeat_signal_at_exit, args=[number], daemon=True).start()
    for worker in _workers:
        # Use a new thread, because the interrupted one may be changing the worker's state.
        Thread(target=worker.stop, args=["signal"], daemon=True).start()


def _has_other_threads() -> bool:
    return any(not (thread.daemon or thread is main_thread()) for thread in threading.enumerate())


def _repeat_signal_at_exit(number: int) -> None:
    """End a process that only a thread, such as a web server's, keeps alive after its signal."""
    main_thread().join()
    time.sleep(OTHER_THREADS_SECONDS)
    if _has_other_threads():
        os.kill(os.getpid(), number)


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


class _ExitHook:
    """Stops the workers of other threads when the main thread ends, and waits for them."""

    def __init__(self) -> None:
        self.workers: dict[Stoppable, tuple[Event, float]] = {}
        self.is_exiting = False
        try:
            # `atexit` is too late: Python first waits for all threads, and shuts down the thread
            # pools that handlers use. `concurrent.futures` relies on this hook too.
            threading._register_atexit(self._stop_workers)  # type: ignore[attr-defined]  # noqa: SLF001
        except RuntimeError:
            self.is_exiting = True

    def _stop_workers(self) -> None:
        if self is not _exit_hook.get():  # A forked child has inherited this hook.
            return
        self.is_exiting = True
        workers = self.workers.copy()
        for worker in workers:
            _stop_for_exit(worker)
        for ended, timeout_seconds in workers.values():
            ended.wait(timeout_seconds)


_exit_hook = ProcessLocal(_ExitHook)


@contextmanager
def stop_at_exit(worker: Stoppable, timeout_seconds: float) -> Iterator[None]:
    """Stop `worker` if the main thread ends during the block, and delay the exit until it is left."""
    if current_thread() is main_thread():
        yield
        return
    hook, ended = _exit_hook.get(), Event()
    hook.workers[worker] = ended, min(timeout_seconds, threading.TIMEOUT_MAX)
    try:
        if hook.is_exiting:
            _stop_for_exit(worker)
        yield
    finally:
        del hook.workers[worker]
        ended.set()


def _stop_for_exit(worker: Stoppable) -> None:
    if not worker.is_stopping:
        log.warning("Stopping the worker, because the program's main thread has ended.")
        worker.stop("exit")
