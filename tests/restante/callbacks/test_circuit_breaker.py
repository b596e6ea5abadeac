"""Test circuit breaker transitions and delivery concurrency."""

from __future__ import annotations

import pytest

from restante.callbacks.circuit_breaker import (
    CIRCUIT_TRANSITIONS,
    MAX_CONCURRENCY,
    CircuitEvent,
    is_degraded,
    next_concurrency,
)
from restante.models.callbacks import Circuit

pytestmark = pytest.mark.quick

MATRIX = """
           turn      answered  failed  idle
closed     closed    closed    open    closed
open       half_open -         -       -
half_open  half_open closed    open    open
"""


def cells() -> list[tuple[Circuit, CircuitEvent, str]]:
    head, *lines = [line.split() for line in MATRIX.strip().splitlines()]
    return [
        (Circuit(line[0]), CircuitEvent(sign), to)
        for line in lines
        for sign, to in zip(head, line[1:], strict=True)
    ]


def test_transitions_match_the_matrix() -> None:
    assert len(cells()) == len(Circuit) * len(CircuitEvent)
    assert {(c, s): to for c, s, to in cells() if to != "-"} == CIRCUIT_TRANSITIONS


@pytest.mark.parametrize(
    ("rounds", "most", "expected"),
    [
        ([0.1] * 5, 100, [2, 4, 8, MAX_CONCURRENCY, MAX_CONCURRENCY]),
        ([0.1] * 3, 3, [2, 3, 3]),
        ([0.1], 1, [1]),
        ([0.1, 0.1, 0.1, 2.0, 2.0, 9.0, 9.0], 100, [2, 4, 8, 4, 2, 1, 1]),
    ],
    ids=["twice as many", "to its limit", "one after another", "half as many when it is slow"],
)
def test_concurrency_follows_delivery_outcomes(
    rounds: list[float], most: int, expected: list[int]
) -> None:
    concurrency, seen = 1, []
    for slowest in rounds:
        concurrency = next_concurrency(concurrency, slowest_seconds=slowest, limit=most)
        seen.append(concurrency)
    assert seen == expected


def test_failed_or_slow_receiver_is_degraded() -> None:
    assert not is_degraded(Circuit.CLOSED, None)
    assert not is_degraded(Circuit.CLOSED, 1.9)
    assert is_degraded(Circuit.CLOSED, 2.0)
    assert is_degraded(Circuit.OPEN, 0.1)
    assert is_degraded(Circuit.HALF_OPEN, None)
