"""Compare the history of tenants, projects and inboxes with what really happened."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from functools import partial

import pytest
from sqlalchemy import delete, func, select

from restante.inbox.leasing.cursor_commit import commit_through
from restante.inbox.leasing.settle import Ack, Renew
from restante.models.notifications import Notification
from restante.models.stats import COUNTER_COLUMNS, InboxHistory, TenantHistory
from restante.reporting.stats import arrivals
from restante.reporting.stats.arrivals import count_arrivals, save_arrivals
from restante.reporting.stats.counters import CounterBuffer
from restante.reporting.stats.depths import EMPTY
from restante.reporting.stats.series import (
    RANGES,
    ChartPoint,
    HistoryScope,
    choose_range,
    load_series,
    sum_counts,
)
from restante.reporting.stats.slots import MINUTE, QUARTER_HOUR, TWO_HOURS, slot_start
from restante.reporting.stats.snapshot import DepthSnapshot
from restante.storage.clock import database_now
from restante_server.jobs.stats import record_arrivals, write_sample
from tests.restante.reporting.operators import operator_of
from tests.restante.reporting.stats.support import find_agent, load_points
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, make_tenant, pass_time
from tests.support.jobs import make_job

pytestmark = pytest.mark.quick


@pytest.fixture
def inbox(database: TestDatabase) -> AgentInbox:
    """An inbox that was created at the start of a slot of every length."""
    now = database.run(database_now)
    pass_time(database, (slot_start(now, 6 * 3600) - now).total_seconds() + 6 * 3600)
    return make_tenant(database).agent()


def sample(inbox: AgentInbox, after_seconds: float = 60) -> None:
    pass_time(inbox.database, after_seconds)
    make_job("sample", inbox.database).run_once()


def publish(inbox: AgentInbox, count: int, project: str = "p") -> None:
    inbox.publish_many([inbox.publication(project=project) for _ in range(count)])


def start_worker(database: TestDatabase) -> Callable[[], object]:
    """Count into a new buffer, as another process would. Return the function that flushes it."""
    counters = CounterBuffer()
    database.context.on_metrics = counters.observe
    return make_job("history", database, counters=counters).run_once


def totals(points: list[ChartPoint]) -> tuple[int, ...]:
    return tuple(getattr(sum_counts(points), name) for name in COUNTER_COLUMNS[:5])


def pending(points: list[ChartPoint]) -> list[int | None]:
    return [point.sample and point.sample.depth.pending for point in points]


def count_rows(inbox: AgentInbox, span_seconds: int) -> tuple[int, ...]:
    queries = [
        select(func.count()).select_from(table).where(table.c.span_seconds == span_seconds)
        for table in (InboxHistory.__table__, TenantHistory.__table__)
    ]
    return inbox.run(lambda s: tuple(s.execute(q).scalar_one() for q in queries))


def test_usage_of_several_processes_adds_up(inbox: AgentInbox, database: TestDatabase) -> None:
    inbox.publish()
    event, flush_first = inbox.take_one(), start_worker(database)
    inbox.settle(Renew(event.id, event.generation, run={"cost_usd": 1.5}))
    flush_second = start_worker(database)
    inbox.settle(Ack(event.id, event.generation, run={"cost_usd": 2, "input_tokens": 7}))
    for flush in (flush_second, flush_first, flush_first):
        flush()
    for agent_id in (None, inbox.agent.id):
        total = sum_counts(load_points(inbox, agent_id))
        assert (total.cost_usd, total.input_tokens) == (2, 7)


def test_counts_and_depths_match_the_events(inbox: AgentInbox, database: TestDatabase) -> None:
    reader, foreign = inbox.tenant.agent(), make_tenant(database).agent()
    # Nothing observes these calls, as when an application publishes in its own transaction.
    publish(inbox, 10)
    publish(inbox, 4, "q")
    publish(reader, 6, "q")
    publish(foreign, 3)
    inbox.publish(project="q", delay_seconds=9_000)
    flush_first = start_worker(database)
    inbox.settle(
        *(
            Ack(e.id, e.generation, None)
            for e in inbox.take("p", limit=3) + inbox.take("q", limit=1)
        )
    )
    foreign.ack(foreign.take_one())
    inbox.reject(inbox.take_one("p"))
    inbox.take_one("q", lease_seconds=5)
    sample(inbox)
    flush_second = start_worker(database)
    inbox.run_due()
    inbox.ack(inbox.take_one("p"))
    inbox.fail(inbox.take_one("p"), delay=600)
    inbox.take_one("p", lease_seconds=600)
    reader.run(lambda s: commit_through(s, reader.agent, 5, None))
    for flush in (flush_first, flush_second, flush_first):
        flush()
    sample(inbox)

    # Arrived, completed, failed attempts, expired leases and quarantined, and then the depth.
    expected = {
        (inbox.id, "p"): ((10, 4, 2, 0, 1), (4, 0, 1, 1)),
        (inbox.id, "q"): ((4, 1, 1, 1, 0), (3, 1, 0, 0)),
        (inbox.id, None): ((14, 5, 3, 1, 1), (7, 1, 1, 1)),
        (reader.id, "p"): ((0, 0, 0, 0, 0), (0, 0, 0, 0)),
        (reader.id, None): ((6, 5, 0, 0, 0), (1, 0, 0, 0)),
        (None, "p"): ((10, 4, 2, 0, 1), (4, 0, 1, 1)),
        (None, "q"): ((10, 6, 1, 1, 0), (4, 1, 0, 0)),
        (None, None): ((20, 10, 3, 1, 1), (8, 1, 1, 1)),
    }
    for (agent_id, project), (counts, depth) in expected.items():
        for name in RANGES:
            points = load_points(inbox, agent_id, project, name)
            last = points[-1].sample
            assert last is not None
            assert (totals(points), last.depth[:4]) == (counts, depth), (agent_id, project, name)
    last = load_points(inbox, inbox.id)[-1].sample
    assert last is not None
    assert last.depth.oldest_at is not None
    assert (last.at - last.depth.oldest_at).total_seconds() == pytest.approx(120, abs=20)
    assert sum(sum_counts(load_points(inbox)).latencies) == 10


def test_running_sampler_notices_every_kind_of_change(
    inbox: AgentInbox, database: TestDatabase
) -> None:
    sampler, flush = make_job("sample", database), start_worker(database)

    def sample_again(after_seconds: float = 15) -> tuple[int, ...]:
        """Return the pending, scheduled, claimed and quarantined events."""
        pass_time(database, after_seconds)
        sampler.run_once()
        of_inbox, of_tenant = (load_points(inbox, id_)[-1].sample for id_ in (inbox.id, None))
        assert of_inbox is not None
        assert of_inbox == of_tenant
        return of_inbox.depth[:4]

    assert sample_again() == (0, 0, 0, 0)
    publish(inbox, 3)
    last = inbox.publish()
    assert sample_again() == sample_again() == (4, 0, 0, 0)
    inbox.publish(delay_seconds=9_000)
    assert sample_again() == (4, 1, 0, 0)
    inbox.cancel(last.event_id)
    assert sample_again() == (3, 1, 0, 0)
    inbox.ack(inbox.take_one())
    flush()
    assert sample_again() == (2, 1, 0, 0)
    claimed = inbox.take_one(lease_seconds=600)
    assert sample_again() == (1, 1, 1, 0)
    inbox.reject(claimed)
    assert sample_again() == (1, 1, 0, 1)
    inbox.discard(claimed.id)
    inbox.run(lambda s: s.execute(delete(Notification)))  # The pruner was first.
    assert sample_again() == (1, 1, 0, 0)
    inbox.ack(inbox.take_one())  # The process crashes before it saves its counts.
    assert sample_again(QUARTER_HOUR) == (0, 1, 0, 0)
    assert sum_counts(load_points(inbox)).arrived == 4


def test_snapshot_adds_later_changes_and_leaves_out_other_tenants(inbox: AgentInbox) -> None:
    later, foreign, snapshot = (
        inbox.tenant.agent(),
        make_tenant(inbox.database).agent(),
        DepthSnapshot(),
    )
    publish(inbox, 1)
    publish(foreign, 1)
    write_sample(make_job("sample", inbox.database), snapshot)
    publish(later, 2)
    found = inbox.run(lambda session: snapshot.measure_tenant(session, inbox.tenant.id))
    assert {d.recipient_id: d.total.pending for d in found} == {inbox.id: 1, later.id: 2}


def test_unchanged_depth_is_carried_forward_without_writes(inbox: AgentInbox) -> None:
    idle = inbox.tenant.agent()
    publish(inbox, 2)
    sample(inbox, 0)
    for _ in range(16):
        sample(inbox)
    assert pending(load_points(inbox, inbox.id)) == [2] * 17
    assert pending(load_points(inbox, idle.id)) == [0] * 17
    assert count_rows(inbox, MINUTE)[0] == 2, "one row in each quarter of an hour"


@pytest.mark.parametrize("seconds", [15, 60, QUARTER_HOUR, TWO_HOURS])
def test_emptied_inbox_and_project_drop_to_zero(inbox: AgentInbox, seconds: int) -> None:
    publish(inbox, 1)
    sample(inbox, 0)
    inbox.ack(inbox.take_one())
    sample(inbox, seconds)
    for agent_id, project in ((inbox.id, None), (None, "p"), (None, None)):
        for name in RANGES:
            last = load_points(inbox, agent_id, project, name)[-1].sample
            assert last is not None
            assert last.depth == EMPTY, (agent_id, project, name)


def test_outage_is_a_gap_and_its_arrivals_keep_their_minute(inbox: AgentInbox) -> None:
    publish(inbox, 1)
    sample(inbox, 0)
    pass_time(inbox.database, 120)
    publish(inbox, 4)
    sample(inbox, 120)
    for agent_id, project in ((inbox.id, None), (None, "p"), (None, None)):
        points = load_points(inbox, agent_id, project)
        assert pending(points) == [1, None, None, None, 5]
        assert [p.counts and p.counts.arrived for p in points] == [1, None, 4, None, 0]


def test_arrivals_count_once_with_competing_samplers(inbox: AgentInbox) -> None:
    for total in (3, 6):  # The first round creates the mark, and the second moves it.
        publish(inbox, 3)
        batches = [inbox.run(partial(count_arrivals, after=b"")) for _ in range(2)]
        for batch in batches:
            inbox.run(partial(save_arrivals, batch=batch))
        assert totals(load_points(inbox))[0] == total


def test_arrivals_beyond_one_batch_are_all_counted(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(arrivals, "EVENTS_PER_BATCH", 3)
    inboxes = {count: inbox.tenant.agent() for count in (7, 2, 3)}
    for count, recipient in inboxes.items():
        publish(recipient, count)
    sample(inbox)
    assert [totals(load_points(inbox, recipient.id))[0] for recipient in inboxes.values()] == [
        7,
        2,
        3,
    ]


def test_late_arrivals_are_not_written_to_expired_slots(inbox: AgentInbox) -> None:
    publish(inbox, 1)
    pass_time(inbox.database, days=2)
    record_arrivals(make_job("sample", inbox.database))
    spans = select(InboxHistory.span_seconds)
    assert inbox.run(lambda s: s.scalars(spans).all()) == [TWO_HOURS]


def test_failed_flush_keeps_its_counts(inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch) -> None:
    flush = start_worker(inbox.database)
    publish(inbox, 1)
    inbox.ack(inbox.take_one())
    with monkeypatch.context() as patch:
        patch.setattr("restante_server.jobs.stats.add_counts", lambda *_, **__: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            flush()
    flush()
    assert totals(load_points(inbox))[1] == 1


def test_default_range_grows_with_the_history(inbox: AgentInbox) -> None:
    admin, newer = operator_of(inbox.tenant.id), inbox.tenant.agent()
    publish(inbox, 1)
    chosen = []
    for hours in (0, 2, 5, 48):
        sample(inbox, hours * 3600)
        chosen.append(inbox.run(lambda s: choose_range(s, admin, HistoryScope())))
    assert chosen == ["1h", "6h", "24h", "1h"], "the last sample follows a long outage"
    scope = HistoryScope(find_agent(inbox, newer.id))
    assert inbox.run(lambda s: choose_range(s, admin, scope)) == "1h"
    assert len(inbox.run(lambda s: load_series(s, admin, RANGES["1h"], scope))) == 60


def test_each_resolution_is_pruned_after_its_retention(inbox: AgentInbox) -> None:
    publish(inbox, 1)
    sample(inbox, 0)
    for age, remaining in (
        (timedelta(hours=8), 2),
        (timedelta(days=1), 1),
        (timedelta(days=31), 0),
    ):
        pass_time(inbox.database, age.total_seconds())
        make_job("cleanup", inbox.database).run_once()
        counts = [count_rows(inbox, span) for span in (MINUTE, QUARTER_HOUR, TWO_HOURS)]
        assert counts == [(0, 0)] * (3 - remaining) + [(1, 2)] * remaining
