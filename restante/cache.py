"""A bounded in-process cache."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class LRUCache(Generic[K, V]):
    """A least-recently-used cache that threads and greenlets can share."""

    def __init__(self, max_size: int) -> None:
        self._max_size = max_size
        self._values: OrderedDict[K, V] = OrderedDict()
        self._lock = threading.Lock()

    def get(self, key: K) -> V | None:
        """Return the value of `key` and mark it as used, or return None."""
        with self._lock:
            if (value := self._values.get(key)) is not None:
                self._values.move_to_end(key)
            return value

    def put(self, key: K, value: V) -> None:
        """Store a value. If the cache is full, evict the least recently used one."""
        with self._lock:
            self._values[key] = value
            self._values.move_to_end(key)
            if len(self._values) > self._max_size:
                self._values.popitem(last=False)

    def discard(self, key: K) -> None:
        """Remove the value of `key`, if there is one."""
        with self._lock:
            self._values.pop(key, None)

    def evict_while(self, is_old: Callable[[V], bool]) -> None:
        """Remove the least recently used values, up to the first that is not old."""
        with self._lock:
            while self._values and is_old(next(iter(self._values.values()))):
                self._values.popitem(last=False)
