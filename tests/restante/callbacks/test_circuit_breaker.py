"""Test circuit breaker transitions and delivery concurrency."""

from __future__ import annotations

import pytest

from restante.callbacks.delivery.circuit_breaker import (
    CIRCUIT_TRANSITIONS,
    CircuitEvent,
    is_degraded,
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


def test_failed_or_slow_receiver_is_degraded() -> None:
    assert not is_degraded(Circuit.CLOSED, None)
    assert not is_degraded(Circuit.CLOSED, 1.9)
    assert is_degraded(Circuit.CLOSED, 2.0)
    assert is_degraded(Circuit.OPEN, 0.1)
    assert is_degraded(Circuit.HALF_OPEN, None)
