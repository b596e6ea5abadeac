"""A bounded in-process cache."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class LRUCache(Generic[K, V]):
    """A least-recently-used cache that threads and greenlets can share."""

    def __init__(self, max_size: int) -> None:
        # `restante.inbox` imports this module, and applications that only publish do not install
        # cachetools. Only the server creates a cache.
        import cachetools  # noqa: PLC0415 - an optional dependency

        self._values: cachetools.LRUCache[K, V] = cachetools.LRUCache(max_size)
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

    def discard(self, key: K) -> None:
        """Remove the value of `key`, if there is one."""
        with self._lock:
            self._values.pop(key, None)
