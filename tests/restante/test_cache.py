"""Tests for `CachedValue` and `LRUCache`."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from restante.cache import CACHE_TTL_SECONDS, CachedValue, LRUCache
from tests.support.waiting import wait_until


def test_concurrent_callers_share_one_load() -> None:
    cell: CachedValue[int] = CachedValue()
    everyone, loads = threading.Barrier(8), []

    def load() -> int:
        loads.append(1)
        return len(loads)

    def ask(_: int) -> int:
        everyone.wait()
        return cell.get(lambda: 1.0, load)

    with ThreadPoolExecutor(8) as pool:
        assert set(pool.map(ask, range(8))) == {1}
    assert len(loads) == 1


def test_age_is_measured_from_the_start_of_the_load() -> None:
    cell: CachedValue[int] = CachedValue()
    now = [0.0]

    def slow() -> int:
        now[0] += CACHE_TTL_SECONDS
        return 1

    assert cell.get(lambda: now[0], slow) == 1
    assert cell.get(lambda: now[0], lambda: 2) == 2


def test_expire_during_a_load_forces_another_load() -> None:
    cell: CachedValue[int] = CachedValue()
    assert cell.get(lambda: 0.0, lambda: 1) == 1
    cell.expire()

    def overtaken() -> int:
        cell.expire()
        return 2

    assert cell.get(lambda: 0.0, overtaken) == 2
    assert cell.get(lambda: 0.0, lambda: 3) == 3
    assert cell.get(lambda: 0.0, lambda: 4) == 3


def test_failed_load_is_retried_by_the_next_caller() -> None:
    cell: CachedValue[int] = CachedValue()

    def fail() -> int:
        raise ConnectionError

    with pytest.raises(ConnectionError):
        cell.get(lambda: 0.0, fail)
    assert cell.get(lambda: 0.0, lambda: 3) == 3


def test_none_is_cached() -> None:
    cell: CachedValue[int | None] = CachedValue()
    loads: list[None] = []

    def load() -> int | None:
        loads.append(None)
        return None

    for _ in range(3):
        assert cell.get(lambda: 0.0, load) is None
    assert len(loads) == 1


def test_lru_evicts_the_least_recently_used_entry() -> None:
    recent: LRUCache[int, str] = LRUCache(2)
    recent.put(1, "a")
    recent.put(2, "b")
    recent.get(1)
    recent.put(3, "c")
    assert (recent.get(1), recent.get(2), recent.get(3)) == ("a", None, "c")


def test_reload_ignores_a_load_that_began_before_it() -> None:
    cell: CachedValue[int] = CachedValue()
    assert cell.get(lambda: 0.0, lambda: 1) == 1
    assert cell.reload(lambda: 0.0, lambda: 2) == 2
    assert cell.get(lambda: 0.0, lambda: 3) == 2


def test_waiting_reloads_share_one_load() -> None:
    cell: CachedValue[int] = CachedValue()
    loads: list[int] = []

    def load() -> int:
        loads.append(1)
        return len(loads)

    with ThreadPoolExecutor(8) as pool:
        with cell.lock:
            waiting = [pool.submit(cell.reload, lambda: 0.0, load) for _ in range(8)]
            wait_until(lambda: cell.generation == 8, "all callers wait")
        assert {future.result() for future in waiting} == {1}
