"""The lease table, and the lease time and stop signal of a delivery."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from restante_agent.types import StopReason
from restante_agent.worker.state import LeaseTable
from tests.sdk.python.agents import make_delivery
from tests.support.clock import FakeClock

pytestmark = pytest.mark.quick


@given(st.floats(1.0, 43_200.0), st.integers(0, 2**32))
def test_renewal_and_a_retry_fit_into_half_of_the_lease(length: float, seed: int) -> None:
    leases = LeaseTable(random=Random(seed))
    delivery = make_delivery()
    leases.add(delivery, since=0.0, remaining_seconds=length)
    tries, now = 0, 0.0
    assert leases.next_deadline() <= 20
    while (now := leases.next_deadline()) < length / 2 and tries < 2:
        assert leases.take_due(now) == [delivery]
        tries += 1
    assert tries >= 2 or length < 2


def test_renewed_lease_is_due_later_and_removed_lease_never() -> None:
    leases, one, two = LeaseTable(random=Random(1)), make_delivery(1), make_delivery(2)
    leases.add(one, since=0.0, remaining_seconds=60)
    leases.add(two, since=0.0, remaining_seconds=60)
    assert set(map(id, leases.take_due(25.0))) == {id(one), id(two)}
    leases.extend(one, since=25.0, remaining_seconds=60)
    leases.remove(two)
    leases.extend(two, since=25.0, remaining_seconds=60)  # The response arrived after the removal.
    assert len(leases) == 1
    assert 25 + 60 * 0.28 <= leases.next_deadline() <= 25 + 60 * 0.36
    assert leases.find_expired(84.9) == []
    assert leases.find_expired(85.0) == [one]
    one.stop(StopReason.LEASE_LOST)
    assert leases.find_expired(90.0) == leases.take_due(90.0) == []


def test_remaining_lease_time_uses_the_local_clock() -> None:
    clock = FakeClock(100.0)
    delivery = make_delivery(clock=clock)
    assert delivery.lease_remaining_ms == 60_000
    clock.now = 130.5
    assert delivery.lease_remaining_ms == 29_500
    delivery.extend(200.0)
    assert delivery.lease_remaining_ms == 69_500
    clock.now = 300.0
    assert delivery.lease_remaining_ms == 0


def test_stop_notifies_listeners_once_and_a_lost_lease_takes_precedence() -> None:
    delivery, reasons = make_delivery(), []
    delivery.on_stop(reasons.append)
    delivery.stop(StopReason.SHUTDOWN)
    delivery.stop(StopReason.CANCEL_REQUESTED)
    assert delivery.stop_reason is StopReason.SHUTDOWN
    delivery.stop(StopReason.LEASE_LOST)
    assert delivery.stop_reason is StopReason.LEASE_LOST
    assert reasons == [StopReason.SHUTDOWN]
    delivery.on_stop(reasons.append)
    assert reasons[-1] is StopReason.LEASE_LOST
