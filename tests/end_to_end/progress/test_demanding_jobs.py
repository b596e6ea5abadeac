"""Healthy jobs that come close to a limit of the rules complete in every worker and receiver."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.end_to_end.progress.job_handlers import TICK_SECONDS
from tests.end_to_end.progress.office import ASYNC_PYTHON, PROGRAMS, WORKERS, Office, open_office
from tests.end_to_end.progress.receivers import RECEIVERS
from tests.sdk.jobs.programs import Job

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.fixture
def office(tmp_path: Path) -> Iterator[Office]:
    with open_office(tmp_path) as office:
        yield office


def test_batch_of_520_items_that_each_fail_once_completes(office: Office) -> None:
    items = [f"item-{number}" for number in range(520)]
    batch = ["batch", "batch", "raise", *([["step", item, item, []]] for item in items)]
    job = Job([batch], failures={item: ["error"] for item in items})
    for name in PROGRAMS:
        office.publish(office.add_program(name, 60), "batch", job=vars(job))
    office.finish()
    for event in office.events:
        history = event.history
        assert (history.status, history.result) == ("completed", items), event.program.name
        assert history.list_names("fail") == history.list_names("effect") == items
        assert not event.redrives


def test_step_that_works_for_three_leases_beside_a_question_runs_once(office: Office) -> None:
    """A receiver's step must end within the callback's timeout, so that is longer than the step."""
    lease_seconds = 3
    for name in PROGRAMS:
        program = office.add_program(name, lease_seconds if name in WORKERS else 60)
        cases = ["gather", "TaskGroup"] + ([] if name in ASYNC_PYTHON else ["threads"])
        for case in cases if name.endswith(".py") else ["Promise.all", "awaited later"]:
            office.publish(program, case, case=case, seconds=3 * lease_seconds)
    office.finish()
    for event in office.events:
        history, case = event.history, (event.program.name, event.name)
        assert (history.status, history.result) == ("completed", ["worked", "accept"]), case
        assert (history.list_names("call"), history.list_names("asked")) == (["long"], ["go"]), case
        assert not event.redrives, case


def test_receiver_completes_a_loop_whose_failures_outlast_its_timeout(office: Office) -> None:
    timeout_seconds, pages = 10, [f"page-{number}" for number in range(14)]
    job = Job(
        [["try", [["step", page, page, []]], [], []] for page in pages],
        failures={page: ["error"] * 100 for page in pages[::2]},
        ticks=dict.fromkeys(pages[::2], round(timeout_seconds / 5 / TICK_SECONDS)),
    )
    for name in RECEIVERS:
        office.publish(office.add_program(name, timeout_seconds), "pages", job=vars(job))
    office.finish()
    for event in office.events:
        history = event.history
        assert (history.status, history.result) == ("completed", pages[1::2]), event.program.name
        assert not event.redrives
