"""The workload of the utilization scenario, its calculation and its checks."""

from __future__ import annotations

import math
from statistics import mean, stdev

import pytest

from bench.harness.workers import HandlerLog
from bench.harness.workload import Workload, calculate_utilization, generate_workload
from bench.report import format_utilization
from bench.scenarios.utilization import SHAPES


def calculate(
    *, slots: int = 1, seconds: float = 1, every: float = 1, started: int = 30, acked: int = 30
) -> float:
    """Calculate the utilization for a backlog of 40 equal events that start at equal intervals."""
    started_at = [500 + every * number if number < started else 0 for number in range(40)]
    return calculate_utilization(Workload(slots, [seconds] * 40), started_at, acked)


def test_slot_without_gaps_is_fully_used() -> None:
    assert calculate() == 1


def test_gaps_and_unused_slots_count_as_idle() -> None:
    assert calculate(slots=2, seconds=0.5) == 0.25


def test_handler_counts_only_until_the_window_ends() -> None:
    assert calculate(slots=2, seconds=2) == 39 / 40


@pytest.mark.parametrize(
    ("trial", "message"),
    [
        ({"started": 0}, "Only 0 handlers finished"),
        ({"started": 9}, "Only 9 handlers finished"),
        ({"acked": 9}, "Only 9 of 20 finished events were acknowledged"),
        ({"started": 40, "every": 0.4, "seconds": 0.4}, "backlog of 40 events ran out"),
        ({"started": 10}, "No handler started after the first 9.0 seconds"),
        ({"slots": 2, "seconds": 3}, "3 handlers ran at once in 2 slots"),
    ],
)
def test_invalid_trial_fails(trial: dict[str, int], message: str) -> None:
    with pytest.raises(RuntimeError, match=message):
        calculate(**trial)


def test_events_may_remain_but_may_not_repeat() -> None:
    log = HandlerLog(2)
    log.record({"id": 0})
    log.check_at_most_once()
    log.record({"id": 0})
    with pytest.raises(RuntimeError, match="1 events were handled more than once"):
        log.check_at_most_once()


def test_durations_are_repeatable_and_have_the_stated_mean_and_sigma() -> None:
    durations = generate_workload(1000, 2).durations
    assert durations == generate_workload(1000, 2).durations
    assert mean(durations) == pytest.approx(2, rel=0.02)
    assert stdev(map(math.log, durations)) == pytest.approx(0.8, rel=0.02)


@pytest.mark.parametrize("shape", SHAPES)
def test_worker_without_overhead_reaches_1(shape: str) -> None:
    workload = generate_workload(*SHAPES[shape])
    free_at, started_at = [500.0] * workload.slots, []
    for seconds in workload.durations:
        free_at.sort()
        started_at.append(free_at[0])
        free_at[0] += seconds
    assert calculate_utilization(workload, started_at, len(started_at)) == pytest.approx(1)


def test_table_has_a_column_per_shape() -> None:
    rows = [{"system": "Queue", "utilization": [0.854, None]}]
    table = format_utilization({"shapes": [[10, 0.5], [100, 2.0]], "rows": rows, "notes": []})
    assert "| System | 10 handlers of 0.5 s | 100 handlers of 2 s |" in table
    assert "| Queue | 85% | - |" in table
