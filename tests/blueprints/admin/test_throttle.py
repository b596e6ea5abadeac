"""Tests for setting an agent's `max_claims_per_hour`."""

from __future__ import annotations

from typing import Any

import pytest

from restante.accounts.projects import load_projects
from restante.ids import Prefix, decode_id
from tests.blueprints.support.administration import administrator, audited, change
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World


@pytest.mark.parametrize(("limit", "claimed"), [(3, 2), (None, 3)])
def test_raising_the_limit_notifies_the_agent_and_keeps_the_count(
    world: World, alice: Caller, limit: int | None, claimed: int
) -> None:
    admin = administrator(world)
    assert change(admin, alice, max_claims_per_hour=1).json["max_claims_per_hour"] == 1
    for _ in range(4):
        alice.publish(alice)
    assert len(alice.claim()) == 1
    refused = alice.post("A/inbox/claim", {"wait_seconds": 30}).json
    assert (refused["events"], refused["reason"], refused["claimable"]) == ([], "throttled", 0)
    main = world.state.database.run(lambda s: load_projects(s, world.tenants["acme"]))["main"]
    with world.state.hub.subscribe(decode_id(Prefix.AGENT, alice.id) or b"", [main.id]) as waiter:
        change(admin, alice, max_in_flight=9)
        assert not waiter.notified
        assert change(admin, alice, max_claims_per_hour=limit).json["max_claims_per_hour"] == limit
        assert waiter.notified
    assert len(alice.claim()) == claimed
    assert audited(world, by=admin)[0] == ("agent.update", alice.id, "max_claims_per_hour 1")


@pytest.mark.parametrize("value", [0, -1, 10**9 + 1, 1.5, True, "5"])
def test_invalid_limit_returns_422(world: World, alice: Caller, value: Any) -> None:
    response = change(administrator(world), alice, max_claims_per_hour=value)
    assert pointers(response) == ["/max_claims_per_hour"]


def test_raising_max_in_flight_notifies_the_agent(world: World, alice: Caller) -> None:
    admin = administrator(world)
    change(admin, alice, max_in_flight=1)
    for _ in range(2):
        alice.publish(alice)
    assert len(alice.claim()) == 1
    main = world.state.database.run(lambda s: load_projects(s, world.tenants["acme"]))["main"]
    with world.state.hub.subscribe(decode_id(Prefix.AGENT, alice.id) or b"", [main.id]) as waiter:
        change(admin, alice, max_in_flight=2)
        assert waiter.notified
