"""Test that the cost of metric scrapes and samples is bounded."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from datetime import datetime

import pytest
from sqlalchemy import event

from restante.reporting.stats import depths
from restante.reporting.stats.depths import Depth, InboxDepth
from restante.reporting.stats.samples import GLOBAL_SCOPE, Measure, latest_samples
from restante_server.fairness.scheduler import Queue
from restante_server.jobs import stats
from restante_server.jobs.base import Job
from restante_server.jobs.stats import TOP_INBOXES
from restante_server.metrics import Metrics
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import Tenant, pass_time
from tests.support.jobs import make_job

pytestmark = pytest.mark.quick

AT = datetime(2031, 5, 1)


def many(number: int) -> Iterator[InboxDepth]:
    for n in range(number):
        yield InboxDepth(n.to_bytes(16), b"t" * 16, {b"p" * 16: Depth(1 + n % 1_000, oldest_at=AT)})


@pytest.mark.slow
def test_metric_count_does_not_grow_with_inboxes() -> None:
    few, lots = (stats._compute_sample(many(number), AT, None) for number in (30, 100_000))
    assert len(few) == len(lots) == TOP_INBOXES + 4
    metrics = Metrics()
    shown = []
    for figures in (few, lots):
        metrics.sample = figures
        shown.append(len(metrics.render().splitlines()))
    assert shown[0] == shown[1]


def test_queue_labels_match_the_scheduler() -> None:
    labels = re.findall(r'queue="(\w+)"', Metrics().render().decode())
    assert set(labels) == {*Queue, "memory", "connection"}


def statements(database: TestDatabase, one: Job) -> list[str]:
    seen: list[str] = []

    def note(connection: object, cursor: object, statement: str, *rest: object) -> None:
        kept = any(name in statement for name in ("inbox_history.", "arrival_mark."))
        # Ignore the lookups in the history and depth tables.
        if not kept and ("recipient_id > " in statement or "recipient_id IN (" in statement):
            seen.append(statement)

    event.listen(database.engine, "before_cursor_execute", note)
    try:
        assert one.run_once()["samples"] > 0
    finally:
        event.remove(database.engine, "before_cursor_execute", note)
    return seen


def test_sampler_runs_a_fixed_number_of_queries_per_batch(
    database: TestDatabase, tenant: Tenant, monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(6):
        tenant.agent().publish()
    monkeypatch.setattr(depths, "INBOXES_PER_BATCH", 2)
    monkeypatch.setattr(depths, "_NEXT_INBOXES", depths._NEXT_INBOXES.limit(2))
    seen = statements(database, make_job("sample", database))
    kinds = Counter(statement.partition("recipient_id IN (")[0] for statement in seen)
    # Each batch is counted, listed and checked for deleted inboxes. The last list is empty, and
    # arrivals need two more checks.
    assert sorted(kinds.values()) == [3, 4, 5]


def test_sample_age_is_reported(database: TestDatabase, tenant: Tenant) -> None:
    assert b"\nsample_age_seconds " not in Metrics().render()
    tenant.agent().publish()
    make_job("sample", database).run_once()
    pass_time(database, 100)
    figures = database.run(latest_samples)
    assert 99 < figures[GLOBAL_SCOPE, Measure.SAMPLE_AGE] < 140
    metrics = Metrics()
    metrics.sample = figures
    metrics._read_at -= 50
    (line,) = [li for li in metrics.render().splitlines() if li.startswith(b"sample_age_seconds ")]
    assert 149 < float(line.split()[1]) < 190
