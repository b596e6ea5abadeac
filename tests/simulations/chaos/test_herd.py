"""Test the checks of the mass reconnection (thundering herd) run."""

from __future__ import annotations

import random

from tests.simulations.chaos.herd import Herd, Subscriber, find_violations


def herd(delays: list[int]) -> Herd:
    agents = [Subscriber("/x", "t", readies=2, told_ms=ms) for ms in delays]
    result = Herd(1, agents, random.Random(7))
    result.statuses.update([200] * 2 * len(agents) + [503, 0])
    return result


def test_spread_out_reconnects_pass() -> None:
    assert find_violations(herd(list(range(1_000, 11_000, 10)))) == []


def test_simultaneous_reconnects_fail() -> None:
    assert find_violations(herd([1_000] * 500)) == [
        "500 of 500 agents were told to reconnect in the same 100 ms."
    ]


def test_missing_retry_delays_fail() -> None:
    spread = list(range(1_000, 9_000, 10))
    assert find_violations(herd([0] * 200 + spread)) == [
        "Only 800 of 1000 agents received a reconnect delay."
    ]


def test_server_errors_fail() -> None:
    result = herd(list(range(1_000, 11_000, 10)))
    result.statuses[500] += 3
    assert find_violations(result) == ["3 responses had status 500."]
