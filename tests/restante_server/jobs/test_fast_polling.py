"""Test that one process per host polls quickly for notifications, while it has subscribers."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from restante.notifications.hub import Deduplicator, Hub, Subscription
from restante.notifications.notify import InboxSignal
from restante_server.jobs.notifications import (
    FAST_POLL_SECONDS,
    FAST_POLLS_PER_PASS,
    LINGER_SECONDS,
    SLOW_POLL_SECONDS,
    HostPolling,
    NotificationPollJob,
)
from restante_server.run_dir import HostLock
from testkit.factories import AgentInbox
from testkit.plans import statements_of
from tests.restante_server.conftest import Clock
from tests.support.databases import TestDatabase

pytestmark = pytest.mark.servers_only


class Process:
    """The notification state of one server process, whose pauses take no time."""

    def __init__(self, database: TestDatabase, folder: Path, clock: Clock) -> None:
        self.hub, self.deduplicator = Hub(), Deduplicator(clock=clock)
        self.forwarded: list[InboxSignal] = []
        self.pauses: list[float] = []
        self.during_pause: Callable[[], object] = lambda: None
        host = HostPolling(HostLock(folder / "lock"), self.forwarded.extend)
        self.job = NotificationPollJob(
            database, self.hub, self.deduplicator, host, clock=clock, sleep=self._sleep
        )

    def subscribe(self, inbox: AgentInbox) -> Subscription:
        return self.hub.subscribe(inbox.id, [p.id for p in inbox.tenant.projects.values()])

    def polls_fast(self) -> bool:
        """Run one pass, and return whether it polled quickly."""
        self.pauses.clear()
        self.job.run_once()
        return self.pauses == [FAST_POLL_SECONDS] * FAST_POLLS_PER_PASS

    def _sleep(self, seconds: float) -> None:
        self.pauses.append(seconds)
        self.during_pause()


@pytest.fixture
def host(database: TestDatabase, tmp_path: Path, clock: Clock) -> list[Process]:
    """Return two processes on one host."""
    return [Process(database, tmp_path, clock) for _ in range(2)]


def test_commit_after_a_long_pause_is_found_by_the_next_fast_poll(
    host: Sequence[Process], inbox: AgentInbox, clock: Clock
) -> None:
    process, seen = host[0], []
    subscription = process.subscribe(inbox)
    process.job.run_once()
    subscription.consume()
    clock.now += 3_600

    def publish_in_the_third_pause() -> None:
        seen.append(subscription.consume())
        if len(seen) == 3:
            inbox.publish()

    process.during_pause = publish_in_the_third_pause
    assert process.polls_fast()
    assert seen[:5] == [False, False, False, True, False]


def test_fast_poll_is_one_statement(host: Sequence[Process], inbox: AgentInbox) -> None:
    host[0].subscribe(inbox)
    host[0].job.run_once()
    with statements_of(inbox.database.engine) as statements:
        assert host[0].polls_fast()
    assert len(statements) == FAST_POLLS_PER_PASS


def test_fast_poller_forwards_what_did_not_arrive_directly(
    host: Sequence[Process], inbox: AgentInbox
) -> None:
    process, other = host[0], inbox.tenant.agent()
    process.subscribe(inbox)
    process.job.run_once()
    other.publish()
    inbox.database.context.on_notify = process.deduplicator.record_direct
    inbox.publish()
    process.job.run_once()
    assert process.forwarded == [InboxSignal(other.id, inbox.tenant.projects["p"].id, 1)]


def test_repeated_datagram_does_not_hide_a_later_row_from_the_host(
    host: Sequence[Process], inbox: AgentInbox
) -> None:
    process, notification = host[0], InboxSignal(inbox.id, inbox.tenant.projects["p"].id, 1)
    process.job.run_once()
    process.deduplicator.record_direct([notification])
    process.subscribe(inbox)
    process.job.run_once()
    inbox.publish()
    process.job.run_once()
    assert process.forwarded == [notification]


def test_other_processes_repair_a_lost_datagram_within_a_second(
    host: Sequence[Process], inbox: AgentInbox, clock: Clock
) -> None:
    _, subscription = (process.subscribe(inbox) for process in host)
    assert [process.polls_fast() for process in host] == [True, False]
    subscription.consume()
    inbox.publish()
    assert host[1].job.run_once() == {}
    clock.now += SLOW_POLL_SECONDS
    host[1].job.run_once()
    assert subscription.consume()


def test_fast_polling_follows_the_subscribers(
    host: Sequence[Process], inbox: AgentInbox, clock: Clock
) -> None:
    assert [process.polls_fast() for process in host] == [False, False]
    with host[0].subscribe(inbox):
        assert [process.polls_fast() for process in host] == [True, False]
    host[1].subscribe(inbox)
    assert [process.polls_fast() for process in host] == [True, False]
    clock.now += LINGER_SECONDS
    assert [process.polls_fast() for process in host] == [False, True]


def test_failed_fast_poller_lets_another_process_take_over(
    host: Sequence[Process], inbox: AgentInbox
) -> None:
    for process in host:
        process.subscribe(inbox)
    host[0].during_pause = lambda: 1 / 0
    with pytest.raises(ZeroDivisionError):
        host[0].job.run_once()
    assert host[1].polls_fast()
