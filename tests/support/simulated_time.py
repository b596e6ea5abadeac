"""Run threads in simulated time, so that a minute of waiting takes no time and never varies."""

from __future__ import annotations

import math
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

import pytest
from greenlet import getcurrent, greenlet


class SimulatedThreads:
    """Runs greenlets, and advances `now` only while all of them wait.

    Attributes:
        wakeups: How often each thread has resumed, by its name.
        running: The name of the thread that is running.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.wakeups: Counter[str] = Counter()
        self.running = ""
        self._main = getcurrent()
        self._names: dict[greenlet, str] = {}
        self._waiting: dict[greenlet, tuple[float, threading.Event]] = {}

    def run(self, seconds: float, until: Callable[[], object] = lambda: False) -> bool:
        """Run the threads for this long, or until a condition holds. Return whether it does."""
        end = self.now + seconds
        while not until():
            due = {t: self.now if e.is_set() else at for t, (at, e) in self._waiting.items()}
            if min(due.values(), default=math.inf) > end:
                self.now = end
                return False
            thread = min(due, key=due.__getitem__)
            del self._waiting[thread]
            self.now, self.running = due[thread], self._names[thread]
            self.wakeups[self.running] += 1
            thread.switch()
        return True

    def start(self, name: str, work: Callable[[], None]) -> None:
        thread = greenlet(work, self._main)
        self._names[thread] = name
        self._waiting[thread] = self.now, threading.Event()

    def wait(self, event: threading.Event, timeout: float | None = None) -> bool:
        if not event.is_set():
            self._waiting[getcurrent()] = math.inf if timeout is None else self.now + timeout, event
            self._main.switch()
        return event.is_set()


class SimulatedTime(SimulatedThreads):
    """Replaces the process's new threads with simulated ones.

    It covers threads, pools, `Event.wait`, `time.sleep` and `time.monotonic`, also where the last
    two are default arguments of a class in `defaults_of`. Threads that already run are unaffected.
    """

    def __init__(self, patch: pytest.MonkeyPatch, defaults_of: list[type]) -> None:
        super().__init__()
        owner = threading.get_ident()

        def replace(target: object, name: str, fake: Callable[..., object]) -> None:
            real = getattr(target, name)

            def call(*args: object, **kwargs: object) -> object:
                return (fake if threading.get_ident() == owner else real)(*args, **kwargs)

            patch.setattr(target, name, call)
            for cls in defaults_of:
                defaults = getattr(vars(cls).get("__init__"), "__kwdefaults__", None) or {}
                for key in [key for key, value in defaults.items() if value is real]:
                    patch.setitem(defaults, key, call)

        replace(time, "monotonic", lambda: self.now)
        replace(time, "sleep", partial(self.wait, threading.Event()))
        replace(threading.Event, "wait", self.wait)
        replace(threading.Thread, "start", lambda thread: self.start(thread.name, thread.run))
        replace(threading.Thread, "join", lambda *_: self.run(0))
        replace(ThreadPoolExecutor, "submit", self._submit)

    def _submit(self, _pool: object, work: Callable[..., object], *args: object) -> Future[object]:
        future: Future[object] = Future()
        self.start(self.running, lambda: future.set_result(work(*args)))
        return future
