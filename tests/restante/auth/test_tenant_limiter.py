"""Test the counters for the quotas that count per process."""

from __future__ import annotations

import pytest

from restante.accounts.quotas.limits import DEFAULT_LIMITS, Quota
from restante.auth.tenant_limiter import TenantLimiter
from restante.errors import QuotaExceeded

LIMITS = {**DEFAULT_LIMITS, Quota.HELD_REQUESTS: 1, Quota.REQUESTS_PER_SECOND: 2}


def test_full_quota_evicts_a_client_that_has_disconnected() -> None:
    now, evicted = 0.0, []
    limiter = TenantLimiter(clock=lambda: now)
    first = limiter.take_slot(b"a", LIMITS, Quota.HELD_REQUESTS)
    first.is_gone, first.on_evict = lambda: now > 0, lambda: evicted.append(first)
    with pytest.raises(QuotaExceeded):
        limiter.take_slot(b"a", LIMITS, Quota.HELD_REQUESTS)
    now = 1.0
    limiter.take_slot(b"a", LIMITS, Quota.HELD_REQUESTS)
    first.release()  # The evicted request ends, which must not free the new slot.
    assert (evicted, limiter.get_usage(b"a")[Quota.HELD_REQUESTS]) == ([first], 1)


def test_rate_refills_and_is_reported() -> None:
    now = 0.0
    limiter = TenantLimiter(clock=lambda: now)
    for second in range(5):
        now = second
        limiter.count_request(b"a", LIMITS)
        limiter.count_request(b"a", LIMITS)
        with pytest.raises(QuotaExceeded) as refused:
            limiter.count_request(b"a", LIMITS)
        assert refused.value.retry_after_seconds == 1
    now = 5.0
    assert limiter.get_usage(b"a")[Quota.REQUESTS_PER_SECOND] == 2


def test_idle_tenant_is_forgotten_unless_it_holds_a_slot() -> None:
    now = 0.0
    limiter = TenantLimiter(clock=lambda: now)
    limiter.count_request(b"idle", LIMITS)
    limiter.take_slot(b"waiting", LIMITS, Quota.HELD_REQUESTS)
    for _ in range(2):
        assert b"idle" in limiter.list_limits()
        now += 5
        limiter.get_usage(b"idle")
    assert list(limiter.list_limits()) == [b"waiting"]
