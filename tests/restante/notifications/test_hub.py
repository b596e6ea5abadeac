"""Test the in-process notification hub, which sets flags instead of queueing."""

from __future__ import annotations

import threading

import pytest

from restante.notifications.hub import Hub
from restante.notifications.notify import InboxSignal
from tests.support.waiting import wait_until

pytestmark = pytest.mark.quick

ME, OTHER = b"m" * 16, b"o" * 16
P, Q = b"p" * 16, b"q" * 16


def test_notification_reaches_only_matching_subscribers() -> None:
    hub = Hub()
    mine, foreign, elsewhere = (
        hub.subscribe(ME, [P]),
        hub.subscribe(ME, [Q]),
        hub.subscribe(OTHER, [P]),
    )
    hub.publish([InboxSignal(ME, P, 5)])
    assert (mine.consume(), foreign.consume(), elsewhere.consume()) == (True, False, False)


def test_head_advances_for_any_project() -> None:
    hub = Hub()
    bell = hub.subscribe(ME, [P])
    hub.publish([InboxSignal(ME, Q, 7)])
    assert (bell.notified, bell.head) == (False, 7)
    hub.publish([InboxSignal(ME, P, 6)])
    assert (bell.notified, bell.head) == (True, 7)


def test_unconsumed_notifications_coalesce() -> None:
    hub = Hub()
    bell = hub.subscribe(ME, [P])
    for head in range(1, 1001):
        hub.publish([InboxSignal(ME, P, head)])
    assert hub.wake_count == 1
    assert bell.wait(0)
    assert not bell.wait(0)
    assert bell.head == 1000


def test_notification_before_wait_is_not_lost() -> None:
    hub = Hub()
    with hub.subscribe(ME, [P]) as bell:
        hub.publish([InboxSignal(ME, P)])
        assert bell.wait(0)


def test_unsubscribing_stops_notifications_and_frees_state() -> None:
    hub = Hub()
    with hub.subscribe(ME, [P]) as bell, hub.subscribe(ME, [P]):
        pass
    assert hub.deliver([InboxSignal(ME, P)]) == 0
    assert not bell.notified
    assert hub.is_empty
    bell.close()  # again


def test_a_waiting_thread_is_woken() -> None:
    hub, heard = Hub(), threading.Event()
    bell = hub.subscribe(ME, [P])
    thread = threading.Thread(target=lambda: bell.wait(30) and heard.set())
    thread.start()
    hub.publish([InboxSignal(ME, P)])
    assert heard.wait(30)
    thread.join(30)


def test_draining_ends_waits_without_notifying() -> None:
    hub = Hub()
    answers: list[bool] = []
    bells = [hub.subscribe(ME, [P]) for _ in range(3)]
    threads = [threading.Thread(target=lambda b=b: answers.append(b.wait(30))) for b in bells]
    for thread in threads:
        thread.start()
    hub.drain()
    wait_until(lambda: len(answers) == 3, "the waits to end")
    assert answers == [False, False, False]
    assert not hub.subscribe(ME, [P]).wait(30)


def test_only_local_notifications_are_forwarded() -> None:
    hub, forwarded = Hub(), []
    hub.forward = forwarded.extend
    hub.deliver([InboxSignal(ME, P)])
    assert forwarded == []
    hub.publish([InboxSignal(ME, P, 3)])
    assert forwarded == [InboxSignal(ME, P, 3)]


def test_every_subscriber_is_sometimes_woken_first() -> None:
    hub, woken = Hub(), list[object]()
    hub.on_wake = woken.append
    subscriptions = {hub.subscribe(b"agent", [b"project"]) for _ in range(3)}
    for _ in range(100):
        hub.publish([InboxSignal(b"agent", b"project")])
        assert all(subscription.consume() for subscription in subscriptions)
    assert set(woken[::3]) == subscriptions
