"""Run generated jobs in real workers and receivers, with kills, stops and lost responses.

All programs run at once, because a job spends most of its time waiting for leases. A signal hits
every job of its process, so it replaces the job's own `faults`.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import replace
from itertools import count, islice
from pathlib import Path
from random import Random

import pytest

from tests.end_to_end.progress.office import (
    PATIENCE_SECONDS,
    PROGRAMS,
    WORKERS,
    Office,
    open_office,
)
from tests.sdk.jobs.oracle import judge
from tests.sdk.jobs.programs import draw_job, walk
from tests.support.waiting import WaitTimeout, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.all_databases, pytest.mark.timeout(900)]

LEASE_SECONDS, TIMEOUT_SECONDS = 5, 15
SIGNALS = ["SIGKILL", "SIGTERM", "SIGKILL"]
LOST_SHARE = 0.05
FIRST_SEEDS = {"sqlite": 0, "mariadb": 200}


def check_jobs(office: Office, seeds: list[int], signals: list[str]) -> None:
    """Share the jobs among the programs, send each of those the signals, and judge every event."""
    random, jobs = Random(seeds[0]), {}
    for index, name in enumerate(PROGRAMS):
        program = office.add_program(name, LEASE_SECONDS if name in WORKERS else TIMEOUT_SECONDS)
        program.interruptions = [(signal, random.randint(10, 50)) for signal in signals]
        share = len(seeds) // len(PROGRAMS)
        for seed in seeds[index * share :][:share]:
            job = replace(draw_job(seed), faults={})
            jobs[office.publish(program, f"job-{seed}", job=vars(job)).event_id] = job
    office.network.share = LOST_SHARE
    to_resend = [event for event in office.events if jobs[event.event_id].resend is not None]

    def work() -> bool:
        office.work()
        for event in [event for event in to_resend if event.history]:
            to_resend.remove(event)
            if event.history.status == "completed":
                job = jobs[event.event_id]
                jobs[office.resend(event, job.resend).event_id] = job
        return not to_resend and all(event.history for event in office.events)

    with suppress(WaitTimeout):  # The judge names the jobs that have not ended.
        wait_until(work, "every job to end", timeout_seconds=PATIENCE_SECONDS)

    reports, counts = [], Counter(lost=office.network.count_losses())
    for event in office.events:
        job, history = jobs[event.event_id], office.read_history(event)
        counts.update([history.status, "copies" if event.original else "jobs"])
        counts.update(kind for kind, _ in history.log)
        if found := judge(job, history):
            log = " ".join(":".join(entry) for entry in history.log)
            title = f"{sorted(found)} in {event.name} of {event.program.name}, {event.event_id}:"
            reports.append(f"{title}\n{job}\n{log}\n{history.result}\n{history.reason}")
    interrupted = [program.interrupted for program in office.programs]
    print(dict(counts), "signals:", interrupted)  # noqa: T201
    assert not reports, "\n\n".join(reports)
    assert all(interrupted)
    assert all(counts[kind] for kind in ("lost", "copies", "redrive", "edit", "expired"))


def test_interrupted_jobs_follow_one_path(backend: str, migrated_database_url: str, tmp_path: Path):
    """A long job can wait for a dozen leases, so this test has only short ones."""
    seeds = count(FIRST_SEEDS.get(backend, 400))
    short = (seed for seed in seeds if len(list(walk(draw_job(seed).program))) <= 12)
    with open_office(tmp_path, migrated_database_url) as office:
        check_jobs(office, list(islice(short, 60)), SIGNALS)


@pytest.mark.long_simulation(reason="It runs 360 jobs of any length on each database.")
@pytest.mark.parametrize("batch", range(1, 4))
def test_many_interrupted_jobs_follow_one_path(
    batch: int, backend: str, migrated_database_url: str, tmp_path: Path
):
    first = FIRST_SEEDS.get(backend, 400) + 1000 * batch
    with open_office(tmp_path, migrated_database_url) as office:
        check_jobs(office, list(range(first, first + 120)), 2 * SIGNALS)
