"""Tests for `LRUCache`."""

from __future__ import annotations

from restante.cache import LRUCache


def test_lru_evicts_the_least_recently_used_entry() -> None:
    recent: LRUCache[int, str] = LRUCache(2)
    recent.put(1, "a")
    recent.put(2, "b")
    recent.get(1)
    recent.put(3, "c")
    assert (recent.get(1), recent.get(2), recent.get(3)) == ("a", None, "c")
