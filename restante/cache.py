"""In-process caches: a bounded LRU cache, and a value that expires after half a second."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Generic, TypeVar

CACHE_TTL_SECONDS = 0.5
"""The maximum age of cached state. It lets a revocation take effect within one second."""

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


@dataclass(frozen=True, slots=True)
class CacheEntry(Generic[V]):
    """A loaded value, with the time and the invalidation count from when its load began."""

    value: V
    loaded_at: float
    generation: int


@dataclass(slots=True)
class CachedValue(Generic[V]):
    """A value with a time to live. One caller reloads it while the others wait."""

    lock: threading.Lock = field(default_factory=threading.Lock)
    entry: CacheEntry[V] | None = None
    generation: int = 0

    def peek(self, now: float) -> CacheEntry[V] | None:
        """Return the cached entry, or None if it is missing, too old or invalidated."""
        entry = self.entry
        if (
            entry is None
            or now - entry.loaded_at >= CACHE_TTL_SECONDS
            or entry.generation < self.generation
        ):
            return None
        return entry

    def get(self, now: Callable[[], float], load: Callable[[], V]) -> V:
        """Return the value, calling `load` if it is stale. `now` is a monotonic clock in seconds."""
        entry = self.peek(now())
        if entry is not None:
            return entry.value
        with self.lock:
            entry = self.peek(now())
            if entry is None:
                loaded_at, generation = now(), self.generation
                self.entry = entry = CacheEntry(load(), loaded_at, generation)
            return entry.value

    def reload(self, now: Callable[[], float], load: Callable[[], V]) -> V:
        """Return a value whose load began after this call. Concurrent callers share one load."""
        self.expire()
        min_generation = self.generation
        with self.lock:
            entry = self.entry
            if entry is None or entry.generation < min_generation:
                loaded_at, generation = now(), self.generation
                self.entry = entry = CacheEntry(load(), loaded_at, generation)
            return entry.value

    def expire(self) -> None:
        """Invalidate the cached value, and the result of any load that is in progress."""
        self.generation += 1
