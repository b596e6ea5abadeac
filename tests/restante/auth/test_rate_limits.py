"""Test per-principal rate limits within one process."""

from __future__ import annotations

import pytest

from restante.auth.rate_limits import RateLimiter
from restante.errors import RateLimited
from tests.support.clock import FakeClock


def test_allows_two_second_burst_then_steady_rate() -> None:
    clock = FakeClock()
    rates = RateLimiter(2.0, clock=clock)
    for _ in range(4):
        rates.acquire(b"a")
    with pytest.raises(RateLimited) as refused:
        rates.acquire(b"a")
    assert refused.value.retry_after_seconds == 1
    rates.acquire(b"b")
    clock.now += 0.5
    rates.acquire(b"a")
    with pytest.raises(RateLimited):
        rates.acquire(b"a")


def test_rejected_call_consumes_no_quota() -> None:
    clock = FakeClock()
    rates = RateLimiter(1.0, clock=clock)
    for _ in range(2):
        rates.acquire(b"a")
    for _ in range(10):
        with pytest.raises(RateLimited):
            rates.acquire(b"a")
    clock.now += 1.0
    rates.acquire(b"a")


def test_no_limit_allows_all_calls() -> None:
    rates = RateLimiter(0.0, clock=FakeClock())
    for _ in range(1000):
        rates.acquire(b"a")
