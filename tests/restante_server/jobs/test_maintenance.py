"""Test the background maintenance jobs, including concurrent copies."""

from __future__ import annotations

import threading
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import func, insert, select, update

from restante.ids import Prefix, encode_id
from restante.inbox.leasing.settle import Ack
from restante.inbox.state.timers import run_due
from restante.lifecycle import State
from restante.models.accounts import Client
from restante.models.inbox import ClaimRecord
from restante.reporting.stats.samples import GLOBAL_SCOPE, SLOT_SECONDS, Measure, latest_samples
from restante.storage.clock import database_now
from restante.storage.prune import BATCH_SIZE, prune
from restante_server.jobs.base import JobGroup
from restante_server.jobs.runtime import LOCK_FILE, HostMaintenance, make_maintenance_jobs
from restante_server.jobs.stats import TOP_INBOXES, MetricsUpdater
from restante_server.metrics import Metrics
from restante_server.run_dir import HostLock
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, Tenant, pass_time, set_rules
from tests.support.jobs import make_job
from tests.support.waiting import wait_until


def test_timers_job_runs_all_kinds_of_timer(database: TestDatabase, tenant: Tenant) -> None:
    leased, delayed, expiring, scheduled = (tenant.agent() for _ in range(4))
    first = leased.publish(max_attempts=1)
    leased.take_one(lease_seconds=10)
    second = delayed.publish()
    delayed.release(delayed.take_one(), delay=10)
    third = expiring.publish(expires_in_seconds=10.0)
    fourth = scheduled.publish(delay_seconds=10.0)
    timers = make_job("timers", database)
    assert timers.run_once() == {"inboxes": 0, "moved": 0, "failed": 0, "more": 0}
    pass_time(database, 11)
    assert timers.run_once() == {"inboxes": 4, "moved": 4, "failed": 0, "more": 0}
    assert leased.state(first.event_id) is State.QUARANTINED
    assert delayed.state(second.event_id) is State.CLAIMABLE
    assert expiring.state(third.event_id) is State.EXPIRED
    assert scheduled.state(fourth.event_id) is State.CLAIMABLE
    assert timers.run_once()["inboxes"] == 0


@pytest.mark.all_databases
def test_concurrent_timer_jobs_move_each_event_once(
    database: TestDatabase, tenant: Tenant, monkeypatch: pytest.MonkeyPatch
) -> None:
    agents = [tenant.agent() for _ in range(10)]
    for agent in agents:
        agent.publish_many([agent.publication(delay_seconds=5.0) for _ in range(10)])
    pass_time(database, 6)
    moved: list[int] = []

    def run_and_count(*args: Any, **kwargs: Any) -> int:
        moved.append(count := run_due(*args, **kwargs))
        return count

    # A pass's own count leaves out the inbox whose lock it had to wait for.
    monkeypatch.setattr("restante_server.jobs.passes.run_due", run_and_count)

    def maintain() -> None:
        copy = make_job("timers", database)
        while copy.run_once()["inboxes"]:
            pass

    copies = [threading.Thread(target=maintain) for _ in range(2)]
    for copy in copies:
        copy.start()
    for copy in copies:
        copy.join(60)
    assert sum(moved) == 100
    for agent in agents:
        assert agent.inbox_row().head == 10
        assert len(agent.take(limit=20)) == 10


def test_retention_covers_all_inboxes(database: TestDatabase, tenant: Tenant) -> None:
    set_rules(database, retention_seconds=60)
    agents = [tenant.agent() for _ in range(3)]
    for agent in agents:
        agent.publish()
        agent.ack(agent.take_one())
    retention = make_job("retention", database)
    assert retention.run_once()["archived"] == 0
    pass_time(database, 61)
    counts = retention.run_once()
    assert (counts["inboxes"], counts["archived"], counts["failed"], counts["more"]) == (3, 3, 0, 0)
    assert all(agent.inbox_row().oldest_cursor == 1 for agent in agents)


def test_old_records_are_deleted_in_bounded_batches(database: TestDatabase) -> None:
    now = database.run(database_now)
    rows = [
        {"recipient_id": b"r" * 16, "claim_ref": n.to_bytes(16), "created_at": now}
        for n in range(BATCH_SIZE + 10)
    ]

    database.run(lambda session: session.execute(insert(ClaimRecord), rows))
    cleanup = make_job("cleanup", database)
    assert cleanup.run_once()["claim_record"] == 0
    pass_time(database, days=2.1)
    assert cleanup.run_once()["claim_record"] >= BATCH_SIZE
    cleanup.run_once()
    count = select(func.count()).select_from(ClaimRecord)
    assert database.run(lambda s: s.execute(count).scalar_one()) == 0


def test_prune_deletes_only_rows_before_the_cutoff(database: TestDatabase) -> None:
    now = database.run(database_now)
    rows = [
        {
            "recipient_id": b"r" * 16,
            "claim_ref": n.to_bytes(16),
            "created_at": now + timedelta(hours=n),
        }
        for n in range(5)
    ]
    database.run(lambda s: s.execute(insert(ClaimRecord), rows))
    pass_time(database, 4 * 3600)
    kept = timedelta(hours=1.5)
    assert database.run(lambda s: prune(s, ClaimRecord.created_at, kept)) == 3


def test_a_sample_is_taken_once_a_slot(database: TestDatabase, tenant: Tenant) -> None:
    deep, shallow, empty = tenant.agent(), tenant.agent(), tenant.agent()
    deep.publish_many([deep.publication(project=p) for p in ("p", "q", "p")])
    shallow.publish()
    pass_time(database, 100)
    late = shallow.publish()
    shallow.take_one(lease_seconds=10)
    assert late.event_id
    pass_time(database, 30)
    # Start at a slot boundary, so that both samplers run in the same slot.
    pass_time(database, SLOT_SECONDS - database.run(database_now).second % SLOT_SECONDS)
    sampler, other = make_job("sample", database), make_job("sample", database)
    assert sampler.run_once()["samples"] > 0
    assert other.run_once() == {"samples": 0}
    figures = database.run(latest_samples)
    assert figures[GLOBAL_SCOPE, Measure.PENDING] == 4
    assert figures[encode_id(Prefix.AGENT, deep.id), Measure.PENDING] == 3
    assert figures[encode_id(Prefix.AGENT, shallow.id), Measure.PENDING] == 1
    assert (encode_id(Prefix.AGENT, empty.id), Measure.PENDING) not in figures
    assert figures[GLOBAL_SCOPE, Measure.DEPTH_OF_THE_REST] == 0
    assert 129 < figures[GLOBAL_SCOPE, Measure.OLDEST_PENDING_AGE] < 160
    assert 19 < figures[GLOBAL_SCOPE, Measure.OLDEST_TIMER_AGE] < 50
    pass_time(database, SLOT_SECONDS)
    assert other.run_once()["samples"] > 0


def test_sample_names_the_deepest_inboxes_and_sums_the_rest(
    database: TestDatabase, tenant: Tenant
) -> None:
    first = tenant.agent()
    rename = update(Client).filter_by(principal_id=first.id).values(name="fullest")
    database.run(lambda session: session.execute(rename))
    agents = [first, *(tenant.agent() for _ in range(TOP_INBOXES + 2))]
    first.publish_many([first.publication(recipients=tuple(a.id for a in agents))])
    first.publish()
    make_job("sample", database).run_once()
    figures = database.run(latest_samples)
    named = {scope for scope, _ in figures if scope != GLOBAL_SCOPE}
    assert len(named) == TOP_INBOXES
    assert encode_id(Prefix.AGENT, first.id) in named
    assert figures[GLOBAL_SCOPE, Measure.DEPTH_OF_THE_REST] == 3
    text = Metrics()
    MetricsUpdater(text, [database]).run(make_job("sample", database))
    assert b'inbox_depth_per_agent{agent="rest",agent_name=""} 3.0' in text.render()
    labels = f'agent="{encode_id(Prefix.AGENT, first.id)}",agent_name="fullest"'
    assert f"inbox_depth_per_agent{{{labels}}} 2.0" in text.render().decode()


def test_inbox_operations_update_metrics(database: TestDatabase, inbox: AgentInbox) -> None:
    metrics = Metrics()
    before = _figures(metrics)
    database.context.on_metrics = metrics.observe
    inbox.publish_many([inbox.publication(max_attempts=2) for _ in range(3)])
    first, second, third = inbox.take(limit=3, lease_seconds=10)
    inbox.ack(first)
    inbox.reject(second)
    pass_time(database, 11)
    inbox.run_due()
    pass_time(database, 10)
    again = inbox.take_one()
    assert again.id == third.id
    inbox.settle(Ack(third.id, 1))
    grown = {k: v - before.get(k, 0) for k, v in _figures(metrics).items() if v != before.get(k, 0)}
    assert grown['claims_total{kind="first"}'] == 3
    assert grown['claims_total{kind="again"}'] == 1
    assert grown["lease_expirations_total"] == 1
    assert grown['attempts_failed_total{cause="rejected"}'] == 1
    assert grown['attempts_failed_total{cause="lease_expired"}'] == 1
    assert grown['quarantined_total{reason="rejected"}'] == 1
    assert grown['stale_settles_total{reason="reclaimed",verb="ack"}'] == 1
    assert grown["delivery_latency_ms_count"] == 1
    assert grown["completion_seconds_count"] == 1


def test_end_to_end_time_includes_a_scheduled_delay(
    database: TestDatabase, inbox: AgentInbox
) -> None:
    metrics = Metrics()
    before = _figures(metrics)
    database.context.on_metrics = metrics.observe
    inbox.publish(delay_seconds=7_200)
    pass_time(database, 7_201)
    inbox.run_due()
    inbox.ack(inbox.take_one())
    grown = {name: value - before.get(name, 0) for name, value in _figures(metrics).items()}
    assert [grown[f'end_to_end_seconds_bucket{{le="{le}.0"}}'] for le in (3_600, 14_400)] == [0, 1]


def _figures(metrics: Metrics) -> dict[str, float]:
    lines = metrics.render().decode().splitlines()
    return {
        name: float(amount)
        for name, _, amount in (li.rpartition(" ") for li in lines if li[0] != "#")
    }


def test_only_one_process_per_host_runs_maintenance(database: TestDatabase, tmp_path: Path) -> None:
    lock = HostLock(tmp_path / LOCK_FILE)
    assert lock.try_acquire()
    waiting = HostMaintenance(database, tmp_path)
    waiting.start()
    assert not waiting._is_running
    lock.release()
    wait_until(lambda: waiting._is_running, "the lock to be taken over")
    assert not HostLock(tmp_path / LOCK_FILE).try_acquire()
    waiting.stop()
    assert HostLock(tmp_path / LOCK_FILE).try_acquire()


def test_job_group_runs_every_maintenance_job(database: TestDatabase, inbox: AgentInbox) -> None:
    inbox.publish(delay_seconds=1.0)
    pass_time(database, 2)
    counts = JobGroup(make_maintenance_jobs(database)).run_once()
    assert counts["timers"]["moved"] == 1
    assert set(counts) >= {"timers", "retention", "cleanup", "sample", "key_rotation"}


def test_busy_inboxes_do_not_starve_the_timers_of_others(
    database: TestDatabase, tenant: Tenant, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante_server.jobs.passes.BATCH_SIZE", 2)
    *busy, last = sorted((tenant.agent() for _ in range(3)), key=lambda inbox: inbox.id)
    event = last.publish(delay_seconds=5.0)
    timers = make_job("timers", database)
    for _ in range(2):
        for inbox in busy:
            inbox.publish(delay_seconds=5.0)
        pass_time(database, 6)
        timers.run_once()
    assert last.state(event.event_id) is State.CLAIMABLE
