"""Test notifications from other hosts, and the sweep that repeats them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from restante.notifications.hub import Deduplicator, Hub
from restante.notifications.notify import InboxSignal
from restante_server.jobs import passes
from restante_server.jobs.notifications import LINGER_SECONDS, NotificationPollJob
from restante_server.streams import OpenStreams, Stream
from tests.support.clock import FakeClock
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import statements_of
from tests.support.factories import AgentInbox, pass_time
from tests.support.jobs import make_job

pytestmark = pytest.mark.quick

Subscribe = Callable[[AgentInbox], Stream]


def test_commit_on_another_host_notifies_local_streams(
    database: TestDatabase, streams: OpenStreams, subscribe: Subscribe, inbox: AgentInbox
) -> None:
    tailing = NotificationPollJob(database, streams.hub, Deduplicator())
    stream = subscribe(inbox)
    tailing.run_once()
    inbox.publish()  # sends no direct notification
    assert not stream.notified
    assert tailing.run_once() == {"read": 1, "notified": 1, "more": 0}
    assert stream.consume()
    assert stream.head == 1


def test_polling_costs_one_statement_and_follows_the_subscribers(
    database: TestDatabase, inbox: AgentInbox, clock: FakeClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(NotificationPollJob, "is_looping", True)
    monkeypatch.setattr("restante.notifications.tailer.MAX_GAPS", 0)  # Earlier tests leave gaps.
    hub, projects = Hub(), [inbox.tenant.projects["p"].id]
    job = NotificationPollJob(database, hub, Deduplicator(), clock=clock)

    def count_queries() -> int:
        with statements_of(database.engine) as statements:
            job.run_once()
        return sum("SELECT" in str(statement) for statement in statements)

    assert count_queries() == 0
    with hub.subscribe(inbox.id, projects):
        job.run_once()
        clock.now += 3_600
        assert count_queries() == 1
    assert count_queries() == 1
    clock.now += LINGER_SECONDS
    assert count_queries() == 0
    with hub.subscribe(inbox.id, projects) as subscription:
        inbox.publish()
        job.run_once()
        assert subscription.consume()


def test_commit_before_the_first_poll_is_not_missed(
    database: TestDatabase, streams: OpenStreams, subscribe: Subscribe, inbox: AgentInbox
) -> None:
    """A worker accepts subscribers before its first poll finds the end of the table."""
    tailing = NotificationPollJob(database, streams.hub, Deduplicator())
    sweeper = make_job("sweep", database, streams=streams)
    stream, idle = subscribe(inbox), subscribe(inbox.tenant.agent())
    held = streams.hub.subscribe(inbox.id, stream.project_ids)  # a long poll, which is never swept
    inbox.publish()  # as another host would, after both have subscribed
    assert sweeper.run_once()["swept"] == 0
    assert tailing.run_once() == {"read": 0, "notified": 0, "more": 0}
    assert held.consume()
    assert sweeper.run_once() == {"swept": 2, "notified": 1, "more": 0}
    assert stream.consume()
    assert not idle.notified
    assert sweeper.run_once()["swept"] == 0


def test_commit_before_a_table_reset_is_not_missed(
    database: TestDatabase, streams: OpenStreams, subscribe: Subscribe, inbox: AgentInbox
) -> None:
    tailing = NotificationPollJob(database, streams.hub, Deduplicator())
    sweeper = make_job("sweep", database, streams=streams)
    inbox.publish()
    tailing.run_once()
    tailing._tailer._last_id = 2**60
    stream = subscribe(inbox)
    inbox.publish()
    assert tailing.run_once()["notified"] == 0
    sweeper.run_once()
    assert stream.consume()
    inbox.publish()
    assert tailing.run_once()["notified"] == 1


@pytest.mark.parametrize("cause", ["schedule", "recheck"])
def test_recheck_requested_during_a_sweep_is_not_lost(
    cause: str,
    database: TestDatabase,
    streams: OpenStreams,
    subscribe: Subscribe,
    inbox: AgentInbox,
    clock: FakeClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stream = subscribe(inbox)
    if cause == "recheck":  # A new grant causes one recheck, and its heartbeat another.
        stream.request_recheck()
    looked = passes.sweep_inboxes

    def interrupted(*given: Any) -> Any:
        found = looked(*given)
        streams.hub.request_recheck()
        return found

    clock.now += 2
    monkeypatch.setattr(passes, "sweep_inboxes", interrupted)
    assert make_job("sweep", database, streams=streams).run_once() == {
        "swept": 1,
        "notified": 0,
        "more": 0,
    }
    monkeypatch.setattr(passes, "sweep_inboxes", looked)
    inbox.publish()
    assert make_job("sweep", database, streams=streams).run_once() == {
        "swept": 1,
        "notified": 1,
        "more": 0,
    }
    assert stream.consume()


def test_direct_notification_is_not_repeated(
    database: TestDatabase, streams: OpenStreams, subscribe: Subscribe, inbox: AgentInbox
) -> None:
    hub, echoes = streams.hub, Deduplicator()
    tailing = NotificationPollJob(database, hub, echoes)
    database.context.on_notify = hub.publish
    hub.forward = echoes.record_direct
    stream = subscribe(inbox)
    tailing.run_once()
    inbox.publish()
    assert stream.consume()
    assert tailing.run_once() == {"read": 1, "notified": 0, "more": 0}
    assert not stream.notified


def test_sweep_repeats_with_backoff_until_the_event_is_claimed(
    database: TestDatabase,
    streams: OpenStreams,
    subscribe: Subscribe,
    inbox: AgentInbox,
    clock: FakeClock,
) -> None:
    sweeper = make_job("sweep", database, streams=streams)
    stream = subscribe(inbox)
    inbox.publish()
    streams.hub.publish([InboxSignal(inbox.id, inbox.tenant.projects["p"].id, 1)])
    assert stream.consume()
    rings = 0
    for _ in range(200):
        clock.now += 1
        sweeper.run_once()
        rings += stream.consume()
    assert 7 <= rings <= 11  # after 1, 2, 4, 8, 16, 32, 60, 60 seconds, with 20% jitter
    inbox.take_one()
    clock.now += 120
    sweeper.run_once()
    assert not stream.notified


def test_lost_notification_is_recovered_within_a_minute(
    database: TestDatabase,
    streams: OpenStreams,
    subscribe: Subscribe,
    inbox: AgentInbox,
    clock: FakeClock,
) -> None:
    sweeper = make_job("sweep", database, streams=streams)
    stream = subscribe(inbox)
    for _ in range(120):
        clock.now += 1
        sweeper.run_once()
    assert not stream.notified
    inbox.publish()
    event = inbox.take_one()  # a cursor reader still needs the notification
    inbox.ack(event)
    clock.now += 60
    sweeper.run_once()
    assert stream.consume()
    assert stream.head == 1


def test_overdue_timer_notifies_the_stream(
    database: TestDatabase,
    streams: OpenStreams,
    subscribe: Subscribe,
    inbox: AgentInbox,
    clock: FakeClock,
) -> None:
    sweeper = make_job("sweep", database, streams=streams)
    inbox.publish()
    inbox.take_one(lease_seconds=30)
    stream = subscribe(inbox)
    stream.head = 1
    clock.now += 60
    sweeper.run_once()
    assert not stream.notified
    pass_time(database, 31)
    clock.now += 60
    sweeper.run_once()
    assert stream.consume()
