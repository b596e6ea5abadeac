"""What a process knows of the database, at most half a second old, and of so many things at most."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from cachetools import LRUCache

STATE_SECONDS = 0.5
"""So old may be what a call goes by: what is withdrawn ends within one second."""

K = TypeVar("K")
V = TypeVar("V")


class Recent(Generic[K, V]):
    """A least-recently-used cache that threads and greenlets can share.

    Modules that `import restante.inbox` loads must not import this one, because applications that
    only publish do not install cachetools. They receive their caches through `EngineContext`.
    """

    def __init__(self, max_size: int) -> None:
        self._values: LRUCache[K, V] = LRUCache(max_size)
        self._lock = threading.Lock()

    def get(self, key: K) -> V | None:
        """Return the value of `key` and mark it as used, or return None."""
        with self._lock:
            return self._values.get(key)

    def put(self, key: K, value: V) -> None:
        """Store a value. If the cache is full, evict the least recently used one."""
        with self._lock:
            self._values[key] = value

    def get_or_add(self, key: K, create: Callable[[], V]) -> V:
        """Return the value of `key`, storing the result of `create()` first if there is none."""
        with self._lock:
            try:
                return self._values[key]
            except KeyError:
                value = self._values[key] = create()
                return value


@dataclass(frozen=True, slots=True)
class Held(Generic[V]):
    """A value as old as the question: asked at a moment, after so many expiries."""

    value: V
    asked_at: float
    expiries: int


@dataclass(slots=True)
class Cell(Generic[V]):
    """A value that one caller at a time renews, while the others wait for it."""

    lock: threading.Lock = field(default_factory=threading.Lock)
    held: Held[V] | None = None
    expiries: int = 0

    def found(self, now: float) -> Held[V] | None:
        """What is held, if it may still be gone by."""
        held = self.held
        if held is None or now - held.asked_at >= STATE_SECONDS or held.expiries < self.expiries:
            return None
        return held

    def fresh(self, now: Callable[[], float], load: Callable[[], V]) -> V:
        """The value; loaded, where what is held is too old. `now`: a monotonic clock, in seconds."""
        held = self.found(now())
        if held is not None:
            return held.value
        with self.lock:
            held = self.found(now())
            if held is None:
                asked_at, expiries = now(), self.expiries
                self.held = held = Held(load(), asked_at, expiries)
            return held.value

    def reload(self, now: Callable[[], float], load: Callable[[], V]) -> V:
        """Return a value whose load began after this call. Concurrent callers share one load."""
        self.expire()
        wanted = self.expiries
        with self.lock:
            held = self.held
            if held is None or held.expiries < wanted:
                asked_at, expiries = now(), self.expiries
                self.held = held = Held(load(), asked_at, expiries)
            return held.value

    def expire(self) -> None:
        """Something newer is known of: what is held, or being asked for now, is too old."""
        self.expiries += 1
