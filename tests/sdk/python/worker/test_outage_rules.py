"""Which errors are outages, and when the worker tries the next event."""

from __future__ import annotations

import math
from typing import Any
from unittest.mock import Mock

import pytest

from restante_agent import (
    Ack,
    AttemptFailed,
    ConfigurationError,
    Delivery,
    Outage,
    Reject,
    Release,
)
from restante_agent._internal.checks import check_outage_errors
from restante_agent.job.outcomes import find_outage
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.outage import HandlerStart, OutageWait


class ManualWait(OutageWait):
    now = 0.0

    def __init__(self) -> None:
        super().__init__(lambda: self.now)

    @property
    def seconds_left(self) -> float:
        return max(0, self.due_at(probe_is_asking=False) - self.now)

    def start(self, event_id: str) -> tuple[Delivery, HandlerStart]:
        """Start a handler as soon as the wait allows it."""
        self.now += self.seconds_left
        event = Mock(
            event_id=event_id,
            lease_remaining_ms=1000,
            claim_generation=1,
            saved_generation=0,
            attempts=1,
        )
        delivery = WorkerDelivery(event)
        if self.is_active:
            assert self.start_handler(delivery) is None
            self.start_probe(delivery)
        start = self.start_handler(delivery)
        assert start is not None
        return delivery, start

    def report(self, event_id: str, seconds: float | None = None) -> float | None:
        return self.record_outage(*self.start(event_id), "down", seconds)


def test_wait_doubles_to_five_minutes_and_a_success_resets_it() -> None:
    wait = ManualWait()
    for _ in range(2):
        for expected in (5, 10, 20, 40, 80, 160, 300, 300):
            assert wait.report("a") is None
            assert wait.seconds_left == expected
        wait.record_result(*wait.start("a"), Ack())


def test_concurrent_reports_count_once_and_the_longest_wait_applies() -> None:
    wait = ManualWait()
    running = [wait.start(event_id) for event_id in "abc"]
    for handler, seconds, expected in zip(running, (None, None, 90), (5, 5, 90), strict=True):
        wait.record_outage(*handler, "down", seconds)
        assert wait.seconds_left == expected
    wait.report("d")
    assert wait.seconds_left == 10


@pytest.mark.parametrize(
    ("ending", "expected"),
    [
        (None, 0),
        (Release(), 0),
        (Reject("no"), 0),
        (Ack(), 0),
        (AttemptFailed("c", "m"), 5),
    ],
)
def test_probe_that_proves_nothing_is_followed_by_another(ending: Any, expected: int) -> None:
    wait = ManualWait()
    wait.report("a", 600)
    delivery, start = wait.start("b")
    assert wait.seconds_left == 3600
    delivery.skipped = ending == Ack()
    wait.record_result(delivery, start, ending)
    assert (wait.is_active, wait.seconds_left) == (True, expected)


def test_event_is_postponed_alone_after_another_succeeded() -> None:
    wait = ManualWait()
    wait.report("a")
    wait.record_result(*wait.start("b"), Ack())
    assert [wait.report("a") for _ in range(8)] == [5, 10, 20, 40, 80, 160, 300, 300]
    assert not wait.is_active


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [(0, None), (-1, None), (math.nan, None), ("x", None), ("30", 30), (1e-9, 1), (math.inf, 3600)],
)
def test_seconds_are_corrected(seconds: Any, expected: float | None) -> None:
    assert find_outage(Outage("down", seconds)) == Outage("down", expected)


@pytest.mark.parametrize(
    ("reason", "expected"),
    [
        (" ", "No reason was given."),
        ("\x1b[31ma\nb\0\ud800", "a b\\x00?"),
        ("x" * 501, "x" * 489 + "[truncated]"),
    ],
    ids=["empty", "controls", "long"],
)
def test_reason_becomes_one_printable_line(reason: str, expected: str) -> None:
    assert find_outage(Outage(reason)) == Outage(expected)


def test_group_is_an_outage_if_a_member_is() -> None:
    group = ExceptionGroup("outer", [ValueError(), ExceptionGroup("inner", [TimeoutError()])])
    assert find_outage(group) is None
    assert find_outage(group, (OSError,)) == Outage("TimeoutError")


def test_attempt_failed_is_never_an_outage() -> None:
    assert find_outage(AttemptFailed("code"), (Exception,)) is None


@pytest.mark.parametrize("classes", [OSError, "OSError", (OSError(),), [KeyboardInterrupt]])
def test_invalid_outage_errors_are_rejected(classes: object) -> None:
    with pytest.raises(ConfigurationError, match="outage_errors must be a tuple"):
        check_outage_errors(classes)
