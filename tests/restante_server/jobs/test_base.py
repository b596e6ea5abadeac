"""Test the background job loop: pauses, failures and stopping."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from unittest.mock import Mock

import pytest

from restante_server.jobs import base
from restante_server.jobs.base import (
    MAX_BACKOFF_SECONDS,
    Job,
    JobGroup,
    log_failure,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.quick


class CountingJob(Job):
    def __init__(self, *, fails: int = 0, more: int = 0) -> None:
        super().__init__(Mock(), "counting", 0.001)
        self.fails = fails
        self.more = more
        self.runs = 0
        self.finished = False
        self.done = threading.Event()

    def run_once(self) -> Mapping[str, int]:
        self.runs += 1
        if self.runs <= self.fails:
            raise RuntimeError("the database is away")
        if self.runs >= 5:
            self.done.set()
        return {"runs": self.runs, "more": int(self.runs < self.more)}

    def finish(self) -> None:
        self.finished = True


def test_job_repeats_until_stopped() -> None:
    service = CountingJob()
    service.start()
    assert service.done.wait(30)
    service.stop()
    assert service.finished
    assert service.runs >= 5
    assert service._thread is not None
    assert not service._thread.is_alive()


def test_a_failed_pass_is_tried_again(caplog: pytest.LogCaptureFixture) -> None:
    service = CountingJob(fails=2)
    service.start()
    assert service.done.wait(30)
    service.stop()
    assert [record.__dict__["times"] for record in caplog.records] == [1, 2]
    assert service.failures == 0


class LongPauseJob(CountingJob):
    """A job that counts its pauses and makes each one long."""

    def __init__(self) -> None:
        super().__init__(more=5)
        self.pauses = 0

    def next_pause(self) -> float:
        self.pauses += 1
        return 60.0


def test_job_does_not_pause_while_work_remains() -> None:
    service = LongPauseJob()
    service.start()
    assert service.done.wait(30)
    wait_until(lambda: service.pauses, "the pause after the last of it")
    service.stop()
    assert (service.runs, service.pauses) == (5, 1)


@pytest.mark.parametrize(("now", "pause"), [(3, 10), (9, 4), (12.5, 10.5), (74, 9)])
def test_pause_ends_at_a_multiple_of_the_interval_and_is_never_skipped(
    monkeypatch: pytest.MonkeyPatch, now: float, pause: float
) -> None:
    monkeypatch.setattr(base, "_get_phase", lambda: 3)
    monkeypatch.setattr(base, "time", Mock(monotonic=lambda: now))
    assert Job(Mock(), "example", 10.0).next_pause() == pause
    assert MAX_BACKOFF_SECONDS <= 60


def test_job_group_starts_and_stops_all_jobs() -> None:
    some = JobGroup([CountingJob(), CountingJob()])
    assert some.run_once() == {"counting": {"runs": 1, "more": 0}}
    some.start()
    assert all(service.done.wait(30) for service in some.jobs if isinstance(service, CountingJob))
    some.stop()
    assert all(service.finished for service in some.jobs if isinstance(service, CountingJob))


def test_failure_of_the_last_pass_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    run = Mock(side_effect=[{"rows": 2}, OSError])
    job = Job(Mock(), "example", 1.0, run, runs_at_stop=True)
    assert job.run_once() == {"rows": 2}
    run.assert_called_once_with(job)
    job.stop()
    assert [record.tag for record in caplog.records] == ["job_failed"]


def test_only_a_bug_is_logged_with_its_traceback(caplog: pytest.LogCaptureFixture) -> None:
    for error in (OSError(), KeyError()):
        log_failure("The pass failed.", "example_failed", error)
    assert [bool(record.exc_info) for record in caplog.records] == [False, True]
