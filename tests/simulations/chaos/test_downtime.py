"""Test how downtime is calculated from client histories."""

from __future__ import annotations

import pytest

from tests.simulations.chaos.downtime import (
    NANOSECONDS,
    format_downtime,
    seconds_without,
    served_at,
)
from tests.simulations.chaos.history import Call


def call(second: float, *, verb: str = "publish", status: int = 201) -> Call:
    at = int(second * NANOSECONDS)
    return Call(client="c", verb=verb, asked={}, sent_at=at, status=status, told={}, answered_at=at)


@pytest.mark.parametrize(
    ("since", "until", "seconds"),
    [
        (4, 6, 7),  # the fault began it
        (3, 4, 7),  # it began when the fault did
        (9, 9.5, 7),  # it was still on
        (10, 12, 1),
        (1, 1.5, 1),
    ],
)
def test_downtime_is_longest_gap_overlapping_the_fault(
    since: float, until: float, seconds: float
) -> None:
    calls = [call(at, verb="ack", status=200) for at in (0, 1, 2, 3, 10, 11, 12, 13)]
    calls += [call(5, status=503), call(6, status=0), call(7, verb="read", status=200)]
    found = seconds_without(served_at(calls), int(since * NANOSECONDS), int(until * NANOSECONDS))
    assert found == seconds


def test_downtime_before_first_success_starts_at_the_fault() -> None:
    assert seconds_without(served_at([call(5), call(6)]), 2 * NANOSECONDS, 5 * NANOSECONDS) == 3
    assert seconds_without([], 0, NANOSECONDS) == 0


def test_downtimes_are_summarised_by_median_and_maximum() -> None:
    assert format_downtime([7.0, 1.0, 30.04]) == "median 7.0, max 30.0"
