"""Scenarios fail if their background load was smaller than they report."""

from __future__ import annotations

from collections import Counter

import pytest

from bench.peers.base import IdleAgents, Peer
from bench.scenarios.connected import hold_idle_agents
from bench.scenarios.noisy_neighbor import check_flood


class TwoAgentPeer(Peer):
    def connect_idle_agents(self, count: int) -> IdleAgents:
        return self

    def idle(self) -> None:
        pass

    def count_connected(self) -> int:
        return 2


def test_lost_idle_agent_fails_the_scenario() -> None:
    with hold_idle_agents([TwoAgentPeer()], 2):
        pass
    with pytest.raises(RuntimeError, match="kept 2 of 3"), hold_idle_agents([TwoAgentPeer()], 3):
        pass


@pytest.mark.parametrize(
    ("kind", "status"),
    [("health", "none"), ("health", "404"), ("fan_out", "403"), ("small_claim", "422")],
)
def test_flood_that_misses_its_endpoint_fails_the_scenario(kind: str, status: str) -> None:
    with pytest.raises(RuntimeError, match="flood"):
        check_flood({kind: Counter([status])})


def test_flood_may_be_rejected_on_purpose() -> None:
    check_flood({"wrong_token": Counter(["401"]), "invalid_items": Counter(["422", "503"])})
