"""Test what an idle server costs, and that it still reacts in time.

The tests run every thread that `Runtime` starts in simulated time, so they also count a new job.
"""

from __future__ import annotations

import random
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from sqlalchemy import event

from restante.inbox.state import retention
from restante.member_notifications import notifier
from restante.models.callbacks import CallbackMode
from restante.models.sources import Scheme
from restante.notifications.peers import LocalPeers
from restante.notifications.tailer import GAP_TIMEOUT_SECONDS
from restante.reporting.alerts.alert import Problem
from restante.reporting.stats.slots import QUARTER_HOUR, slot_start
from restante.sources.manage import create_source
from restante.sources.secrets import SourceSecrets
from restante.storage import clock
from restante_server.jobs import base
from restante_server.jobs.base import log
from restante_server.jobs.runtime import Runtime
from restante_server.streams import Stream
from tests.blueprints.support.callbacks import http
from tests.restante.callbacks.fakes import VERBS, Hooks
from tests.restante.member_notifications.team import Team
from tests.restante.schedules.helpers import add_schedule
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox
from tests.support.jobs import make_job
from tests.support.serving import SECRET_KEY, scratch
from tests.support.simulated_time import SimulatedTime
from tests.support.world import open_world

SETTLE_SECONDS = 3
BUDGETS = {
    # (dialect, open streams): (statements, wake-ups) per minute. BEGIN and COMMIT count.
    ("mysql", 0): (1_000, 1_750),
    ("mysql", 1): (3_570, 4_000),
    ("sqlite", 0): (720, 920),
    ("sqlite", 1): (1_490, 920),
}
TYPICAL_BUDGET = 28
"""The statements per second of the `typical` installation."""


@dataclass
class SimulatedJobs:
    """The jobs of a server with default settings. The first worker runs the maintenance."""

    time: SimulatedTime
    workers: list[Runtime]
    statements: Counter[str]

    def get_job(self, name: str) -> Any:
        """Return a maintenance job."""
        assert self.workers[0].maintenance is not None
        return next(job for job in self.workers[0].maintenance.jobs.jobs if job.name == name)

    def runs(self, *jobs: str, within: float) -> bool:
        """Return whether each of these jobs sends a statement within so many seconds."""
        self.statements.clear()
        return self.time.run(within, lambda: all(self.statements[f"restante-{j}"] for j in jobs))


@pytest.fixture
def server(database: TestDatabase, inbox: AgentInbox, tmp_path: Path) -> Iterator[SimulatedJobs]:
    """Return a server that has become idle."""
    inbox.publish()
    inbox.ack(inbox.take_one())
    inbox.tenant.agent().publish()  # This event waits for an agent that is offline.
    is_sqlite = database.engine.dialect.name == "sqlite"
    # The sampler counts all inboxes when a quarter of an hour begins.
    start = slot_start(database.run(clock.database_now), QUARTER_HOUR).replace(tzinfo=UTC)
    start += timedelta(seconds=QUARTER_HOUR)
    modules = [module for name, module in list(sys.modules.items()) if name.startswith("restante")]
    classes = [item for m in modules for item in vars(m).values() if issubclass(type(item), type)]

    def read_time(_zone: object = None) -> datetime:
        return start + timedelta(seconds=server.time.now)

    def set_time(driver: Any, *_: object) -> None:
        driver.query(f"SET timestamp = {read_time().timestamp():.6f}")

    def count(*_: object) -> None:
        server.statements[server.time.running] += 1

    with pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
        server = SimulatedJobs(SimulatedTime(patch, classes), [], Counter())
        patch.setattr(random, "uniform", lambda low, high: (low + high) / 2)
        patch.setattr(base, "_get_phase", lambda: 0.0)
        patch.setattr(clock, "datetime", Mock(wraps=datetime, now=read_time))
        patch.setattr(LocalPeers, "_receive_loop", lambda _: None)  # It blocks without a timeout.
        patch.setattr(log, "warning", failures := Mock())
        folder = Path(tempfile.mkdtemp(dir=scratch()))
        for _ in range(1 if is_sqlite else 2):
            world = open_world(database.url, {"instance": tmp_path}, populate=False)
            worker = Runtime(stack.enter_context(world).state, folder)
            engine = worker.database.engine
            for name in ("before_cursor_execute", "commit", "rollback"):
                event.listen(engine, name, count)
                stack.callback(event.remove, engine, name, count)
            if not is_sqlite:
                event.listen(engine, "checkout", set_time)
                stack.callback(engine.dispose)
            stack.callback(server.time.run, 1)
            stack.callback(worker.stop)
            worker.start()
            server.workers.append(worker)
        server.time.run(SETTLE_SECONDS)
        yield server
        failures.assert_not_called()


@pytest.fixture(params=[0, 1], ids=["no_stream", "one_stream"])
def stream_count(
    server: SimulatedJobs,
    inbox: AgentInbox,
    subscribe: Callable[[AgentInbox], Stream],
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
) -> int:
    """Open no stream or one, and return the number."""
    streams = server.workers[-1].streams
    if request.param:
        monkeypatch.setattr(Stream, "request_heartbeat", lambda _: None)  # It is sent at once.
        like = subscribe(inbox)
        streams.open(inbox.id, like.project_ids, tenant_id=b"tenant", subscriber=like.subscriber)
        server.time.run(GAP_TIMEOUT_SECONDS + 1)
    return len(streams)


@dataclass
class TypicalTenant:
    """A tenant with a notified member, a schedule, a source and a webhook."""

    team: Team
    hooks: Hooks
    hooked: AgentInbox


@pytest.fixture
def typical(server: SimulatedJobs) -> TypicalTenant:
    """Add the features that most installations use, and let the server become idle again."""
    worker = server.workers[0]
    team, hooks = Team(worker.database), Hooks(worker.database)
    hooked = team.tenant.agent(verbs=VERBS)
    hooks.active(hooked, mode=CallbackMode.NOTIFY)
    hooks.receiver.answering = lambda _: http(b"")
    add_schedule(team.worker, f"0 {(datetime.now(UTC).hour + 12) % 24} * * *")
    source = partial(
        create_source, name="hooks", project="p", scheme=Scheme.GITHUB, secret="s" * 32
    )
    secrets = SourceSecrets([SECRET_KEY])
    hooked.run(lambda s: source(s, team.tenant.admin, secrets, recipients=["reviewer"]))
    server.get_job("callbacks").dispatcher.sender.egress = hooks.egress
    team.notifier.depths = server.get_job("member_notifications")._notifier.depths
    server.get_job("member_notifications")._notifier = team.notifier
    server.time.run(SETTLE_SECONDS)
    return TypicalTenant(team, hooks, hooked)


def check_budget(server: SimulatedJobs, stream_count: int) -> None:
    worker = server.workers[-1]
    server.statements.clear()
    server.time.wakeups.clear()
    server.time.run(60)
    assert [stream.ending for stream in worker.streams.all()] == [None] * stream_count
    statements, wakeups = BUDGETS[worker.database.engine.dialect.name, stream_count]
    assert server.statements.total() <= statements, server.statements
    assert server.time.wakeups.total() <= wakeups, server.time.wakeups


def test_idle_minute_stays_within_its_budget(server: SimulatedJobs, stream_count: int) -> None:
    check_budget(server, stream_count)


@pytest.mark.servers_only
def test_idle_minute_of_two_workers_stays_within_its_budget(
    server: SimulatedJobs, stream_count: int
) -> None:
    check_budget(server, stream_count)


@pytest.mark.servers_only
@pytest.mark.usefixtures("typical")
def test_typical_installation_stays_within_its_budget(server: SimulatedJobs) -> None:
    server.statements.clear()
    server.time.run(60)
    assert server.statements.total() / 60 <= TYPICAL_BUDGET, server.statements


def count_sqlite_work(server: SimulatedJobs, inbox: AgentInbox, events: int) -> Counter[str]:
    """Return the statements and SQLite instructions of the jobs in three minutes."""
    work, engine = Counter[str](), server.workers[0].database.engine

    def count_instructions(driver: Any, *_: object) -> None:
        driver.set_progress_handler(lambda: work.update(instructions=1), 1)

    server.statements.clear()
    event.listen(engine, "checkout", count_instructions)
    for number in range(18):
        if number < events:
            inbox.publish()
            inbox.ack(inbox.take_one())
        server.time.run(10)
    event.remove(engine, "checkout", count_instructions)
    engine.dispose()
    return work + Counter(statements=server.statements.total())


@pytest.mark.slow
@pytest.mark.parametrize("events", [0, 18])
@pytest.mark.sqlite_only  # Only SQLite counts its instructions.
def test_work_does_not_grow_with_inboxes_or_stored_events(
    server: SimulatedJobs,
    typical: TypicalTenant,
    inbox: AgentInbox,
    events: int,
) -> None:
    server.get_job("clock").stop()  # It checks the times of all agents every ten minutes.
    deepest = typical.team.tenant.agent()
    deepest.publish_many([deepest.publication()] * 30)
    server.time.run(90)
    small = count_sqlite_work(server, inbox, events)
    for _ in range(60):
        added = typical.team.tenant.agent()
        added.publish_many([added.publication()] * 20)
    server.time.run(180)
    large = count_sqlite_work(server, inbox, events)
    assert large["statements"] <= small["statements"] * 1.01
    # Less than reading the row of each agent once a minute.
    assert large["instructions"] - small["instructions"] <= 60 * 3 * 33


def test_webhook_is_notified_and_reminded_in_time(
    server: SimulatedJobs, typical: TypicalTenant
) -> None:
    requests = typical.hooks.receiver.requests
    typical.hooked.publish()
    assert server.time.run(1, lambda: len(requests) == 1)
    assert server.time.run(62, lambda: len(requests) == 2)


def test_webhook_is_taken_over_when_the_lease_of_another_host_ends(
    server: SimulatedJobs, typical: TypicalTenant
) -> None:
    typical.hooked.publish()
    other_host = typical.hooks.dispatcher()
    other_host.start_thread = lambda _: None  # It dies after taking the lease.
    other_host.poll()
    assert other_host.dispatch()
    assert not server.time.run(59, lambda: typical.hooks.receiver.requests)
    assert server.time.run(2, lambda: typical.hooks.receiver.requests)


def test_member_is_notified_and_reminded_in_time(
    server: SimulatedJobs, typical: TypicalTenant
) -> None:
    typical.team.questions.publish(expires_in_seconds=140)
    assert server.time.run(16, lambda: len(typical.team.receiver.titles) == 1)
    assert server.time.run(115, lambda: len(typical.team.receiver.titles) == 2)


def test_alert_that_appears_without_a_change_is_sent_within_75_seconds(
    server: SimulatedJobs, typical: TypicalTenant, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notifier, "list_alert_items", load := Mock(return_value=[]))
    assert server.time.run(70, lambda: load.called)
    load.return_value = [Problem("Offline agents", "id")]
    server.time.run(30)
    typical.team.worker.publish()  # The checks that this causes still reuse the old alerts.
    assert server.time.run(45, lambda: typical.team.receiver.titles)


def test_retention_does_not_pause_while_rows_are_left(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "prune_scheduled", Mock(side_effect=[retention.BATCH_SIZE, 1]))
    job = make_job("retention", database)
    assert [job.run_once()["more"] for _ in range(2)] == [1, 0]


def test_events_do_not_make_retention_or_the_sampler_run_sooner(
    server: SimulatedJobs, inbox: AgentInbox
) -> None:
    assert server.runs("sample", within=60)
    server.time.run(1)
    inbox.publish()
    inbox.ack(inbox.take_one())
    assert not server.runs("sample", within=30)
    assert not server.statements["restante-retention"]


def test_delayed_event_is_delivered_within_a_second(
    server: SimulatedJobs, inbox: AgentInbox
) -> None:
    with server.workers[0].hub.subscribe(inbox.id, [inbox.tenant.projects["p"].id]) as waiting:
        inbox.on(server.workers[0].database).publish(delay_seconds=5.1)
        assert not server.time.run(5, lambda: waiting.head)
        assert server.time.run(1.1, lambda: waiting.head)


def test_first_subscriber_gets_only_new_events_from_other_hosts(
    server: SimulatedJobs, inbox: AgentInbox
) -> None:
    inbox.publish()
    with server.workers[-1].hub.subscribe(inbox.id, [inbox.tenant.projects["p"].id]) as waiting:
        assert server.time.run(0.25, waiting.consume)  # It is asked to check its inbox itself.
        assert waiting.head == 0
        inbox.publish()
        assert server.time.run(0.25, waiting.consume)


def test_buffer_is_written_even_if_it_holds_a_row_back(
    server: SimulatedJobs, inbox: AgentInbox
) -> None:
    for seconds in (1, 11):
        server.workers[-1].state.presence.record(inbox.id)
        assert server.runs("presence", within=seconds)


@pytest.mark.servers_only
def test_idle_workers_keep_checking_for_lost_commits(server: SimulatedJobs) -> None:
    server.time.wakeups.clear()
    server.statements.clear()
    server.time.run(10)
    assert server.time.wakeups["restante-lost_commit_check"] == 20
    assert server.statements["restante-lost_commit_check"] >= 20
