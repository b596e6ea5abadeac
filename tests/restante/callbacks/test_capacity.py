"""Test how a dispatcher allocates its delivery slots."""

from __future__ import annotations

from typing import NamedTuple

from restante.callbacks.delivery.capacity import (
    MAX_DEGRADED_LEASES,
    MAX_LEASES,
    MAX_TENANT_LEASES,
    Capacity,
)


class Want(NamedTuple):
    tenant_id: bytes
    degraded: bool = False
    number: int = 0


def wants(tenant: bytes, count: int, *, degraded: bool = False) -> list[Want]:
    return [Want(tenant, degraded, number) for number in range(count)]


def test_degraded_receivers_use_only_their_own_slots() -> None:
    hanging = [Want(b"t%d" % n, degraded=True) for n in range(400)]
    taken = Capacity().choose(hanging + wants(b"well", 3))
    assert sum(item.degraded for item in taken) == MAX_DEGRADED_LEASES
    assert [item for item in taken if not item.degraded] == wants(b"well", 3)
    later = Capacity.from_running(taken).choose(hanging + wants(b"well", 1))
    assert later == wants(b"well", 1)


def test_a_tenant_fills_no_more_than_its_share() -> None:
    taken = Capacity().choose(wants(b"loud", 400))
    assert len(taken) == MAX_TENANT_LEASES
    again = Capacity.from_running(taken).choose(wants(b"loud", 400) + wants(b"quiet", 2))
    assert again == wants(b"quiet", 2)


def test_hundred_slow_callbacks_of_one_tenant_run_at_once() -> None:
    slow = wants(b"one", 100, degraded=True)
    assert Capacity().choose(slow) == slow


def test_tenants_holding_slots_are_served_later() -> None:
    both = wants(b"loud", 3) + wants(b"quiet", 1)
    taken = Capacity(free=2).choose(both)
    assert [item.tenant_id for item in taken] == [b"loud", b"quiet"]
    taken = Capacity(free=1, by_tenant={b"loud": 1}).choose(both)
    assert [item.tenant_id for item in taken] == [b"quiet"]


def test_leases_are_limited_to_capacity() -> None:
    many = [Want(b"t%d" % n) for n in range(600)]
    taken = Capacity().choose(many)
    assert taken == many[:MAX_LEASES]
    assert Capacity.from_running(taken).choose(many) == []


def test_degraded_receivers_leave_slots_for_their_tenants_healthy_ones() -> None:
    hanging = Capacity().choose(wants(b"one", 400, degraded=True))
    later = Capacity.from_running(hanging).choose(
        wants(b"one", 400, degraded=True) + wants(b"one", 2)
    )
    assert later == wants(b"one", 2)
