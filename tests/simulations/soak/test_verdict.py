"""Test that the verdict tells leaks from plateaus and from a busy machine."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.simulations.soak.verdict import (
    REFERENCE,
    TIMED,
    TRAFFIC,
    Sample,
    find_faults,
    find_growth,
)

Curve = Callable[[int], float]


def build_hour(name: str = "threads web", curve: Curve = lambda _: 4) -> list[Sample]:
    """Return one sample for each minute, with a gauge that follows the curve."""
    return [
        Sample(
            60 * minute,
            gauges={name: curve(minute)},
            pids={"web": 7},
            cpu_ms={"web": 100, TRAFFIC: 10},
            durations_ms={feature: [10] for feature in (*TIMED, REFERENCE)},
        )
        for minute in range(61)
    ]


@pytest.mark.parametrize(
    ("name", "curve"),
    [
        ("memory_mib web", lambda minute: 180 + minute / 4),
        ("memory_mib web", lambda minute: 180 + 5 * max(0, minute - 45)),
        ("descriptors web", lambda minute: 50 + minute // 3),
        ("rows room", lambda minute: minute // 2),
        ("rows agent_inbox", lambda minute: 20 * minute + 500 * (minute % 3)),
    ],
)
def test_leak_is_found(name: str, curve: Curve) -> None:
    (problem,) = find_growth(build_hour(name, curve))
    assert problem.startswith(f"{name} grows")


@pytest.mark.parametrize(
    ("name", "curve"),
    [
        ("memory_mib web", lambda minute: 150 + 2 * min(minute, 18)),
        ("memory_mib web", lambda minute: 180 + 8 * (minute > 45)),
        ("rows agent_inbox", lambda minute: 1_000 + 500 * (minute % 3)),
        ("rows queue_entry", lambda minute: 5_000 if minute > 55 else 10),
        ("rows audit_entry", lambda minute: 50 * minute),
        ("rows passkey", lambda _: 0),
    ],
)
def test_plateau_burst_or_stated_exception_is_accepted(name: str, curve: Curve) -> None:
    samples = build_hour(name, curve)
    assert [*find_growth(samples), *find_faults(samples)] == []


def test_table_without_traffic_is_reported() -> None:
    (problem,) = find_growth(build_hour("rows room", lambda _: 0))
    assert "room was always empty" in problem


def test_slowdown_counts_unless_the_machine_slows_down_too() -> None:
    samples = build_hour()
    for minute, sample in enumerate(samples):
        sample.durations_ms["publish_one"], sample.cpu_ms["web"] = [minute], 10 * minute
    names = [problem.partition(" grows")[0] for problem in find_growth(samples)]
    assert names == ["latency_ms publish_one", "cpu_ms_per_operation web"]
    for minute, sample in enumerate(samples):
        sample.durations_ms[REFERENCE], sample.cpu_ms[TRAFFIC] = [minute], minute
    assert list(find_growth(samples)) == []


def test_one_failure_is_tolerated_but_repeated_failures_are_not() -> None:
    samples = build_hour()
    samples[50].failures["read_inbox"] = ["503"]
    assert list(find_faults(samples)) == []
    samples[50].failures["read_inbox"] *= 3
    (problem,) = find_faults(samples)
    assert "failed 3 times" in problem


def test_restart_logged_error_and_hanging_feature_are_faults() -> None:
    samples = build_hour()
    samples[3].logged_errors = ["serve.log: ERROR"]
    for sample in samples[45:]:
        sample.pids, sample.durations_ms["ask_python"] = {}, []
    restart, error, hang = find_faults(samples)
    assert "web exited" in restart
    assert "serve.log: ERROR" in error
    assert "ask_python succeeded 0 times" in hang
