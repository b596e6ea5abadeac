"""Test DNS lookups: deadlines, the thread pool and rebinding protection."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from gevent.threadpool import ThreadPoolExecutor as RealThreads

from restante.egress.connection import PooledResolver
from restante.egress.errors import CallFailed, FailureCause
from tests.restante.egress.canned import PUBLIC, FakeDialer, FakeResolver, canned
from tests.support.waiting import wait_until

Rows = list[tuple[Any, ...]]


def rows(*addresses: str) -> Rows:
    return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (text, 443)) for text in addresses]


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(2) as executor:
        yield executor


def test_addresses_keep_resolver_order(threads: ThreadPoolExecutor) -> None:
    def lookup(host: str, port: int, **kinds: int) -> Rows:
        assert (host, port) == ("h.example.com", 8443)
        assert kinds == {"type": socket.SOCK_STREAM, "proto": socket.IPPROTO_TCP}
        return rows("10.0.0.2", "10.0.0.1")

    resolver = PooledResolver(threads, 2, lookup=lookup)
    assert resolver("h.example.com", 8443, 5) == ["10.0.0.2", "10.0.0.1"]


@pytest.mark.parametrize(
    "error",
    [
        socket.gaierror(socket.EAI_NONAME, "no such name"),
        socket.gaierror(socket.EAI_AGAIN, "try again"),
        UnicodeError("label too long"),
    ],
)
def test_failed_lookup_raises_call_failed(threads: ThreadPoolExecutor, error: Exception) -> None:
    def lookup(host: str, port: int, **kinds: int) -> Rows:
        raise error

    with pytest.raises(CallFailed) as failed:
        PooledResolver(threads, 2, lookup=lookup)("h.example.com", 443, 5)
    assert failed.value.cause is FailureCause.LOOKUP
    assert str(error) in failed.value.note


def test_failed_lookup_logs_no_traceback(capfd: pytest.CaptureFixture[str]) -> None:
    """The gevent pool prints any exception raised in its threads, and tenants choose the names."""

    def lookup(host: str, port: int, **kinds: int) -> Rows:
        raise socket.gaierror(socket.EAI_NONAME, "no such name")

    with RealThreads(1) as threads, pytest.raises(CallFailed):
        PooledResolver(threads, 1, lookup=lookup)("h.example.com", 443, 5)
    assert capfd.readouterr() == ("", "")


def test_hung_lookups_time_out_and_hold_only_their_tenants_slots(
    threads: ThreadPoolExecutor,
) -> None:
    free, begun = threading.Event(), threading.Semaphore(0)

    def lookup(host: str, port: int, **kinds: int) -> Rows:
        begun.release()
        if host == "slow.example.com":
            free.wait()
        return rows(PUBLIC)

    resolver = PooledResolver(threads, 2, lookup=lookup)
    try:
        with pytest.raises(CallFailed, match="outbound request failed") as failed:
            resolver("slow.example.com", 443, 0.01)
        assert "timed out" in failed.value.note
        assert begun.acquire(timeout=10)
        with pytest.raises(CallFailed) as failed:
            resolver("quick.example.com", 443, 0.01)
        assert "are busy" in failed.value.note
        assert resolver("quick.example.com", 443, 10, b"another tenant") == [PUBLIC]
    finally:
        free.set()
    assert wait_until(lambda: resolver("quick.example.com", 443, 10), "a free place") == [PUBLIC]


def test_name_is_resolved_once_per_call() -> None:
    names, dial = FakeResolver([[PUBLIC], ["127.0.0.1"]]), FakeDialer()
    egress = canned(names=names, dial=dial)
    assert egress.send("GET", "https://rebinding.example.com/", headers={}).ok
    assert (names.asked, dial.addresses) == (["rebinding.example.com"], [PUBLIC])
    with pytest.raises(Exception, match="not allowed"):
        egress.send("GET", "https://rebinding.example.com/", headers={})
    assert dial.addresses == [PUBLIC]


def test_a_literal_is_not_looked_up() -> None:
    names = FakeResolver([["10.0.0.1"]])
    with pytest.raises(Exception, match="not allowed"):
        canned(names=names).check("https://8.8.8.8/")
    with pytest.raises(Exception, match="not allowed"):
        canned(names=names).check("https://127.0.0.1:443/")
    assert names.asked == []
