"""Test that a notification received directly is dropped when read again from the table."""

from __future__ import annotations

from restante.notifications.hub import DEDUPLICATION_SECONDS, Deduplicator
from restante.notifications.notify import InboxSignal
from tests.support.clock import FakeClock

ME, P = b"m" * 16, b"p" * 16


def test_echo_of_direct_notification_is_dropped() -> None:
    echoes = Deduplicator()
    echoes.record_direct([InboxSignal(ME, P, 5)])
    assert echoes.filter_new([InboxSignal(ME, P, 5)]) == []
    assert echoes.filter_new([InboxSignal(ME, P, 5)]) == [InboxSignal(ME, P, 5)]


def test_identical_notifications_are_counted() -> None:
    """A release has no head, so another process's release must not be mistaken for our echo."""
    echoes = Deduplicator()
    echoes.record_direct([InboxSignal(ME, P)])
    assert echoes.filter_new([InboxSignal(ME, P), InboxSignal(ME, P)]) == [InboxSignal(ME, P)]


def test_early_echo_does_not_suppress_later_notification() -> None:
    """The row can be read before the direct notification arrives."""
    echoes = Deduplicator()
    assert echoes.filter_new([InboxSignal(ME, P)]) == [InboxSignal(ME, P)]
    echoes.record_direct([InboxSignal(ME, P)])
    assert echoes.filter_new([InboxSignal(ME, P)]) == [InboxSignal(ME, P)]


def test_matched_notification_is_not_expired_twice() -> None:
    clock = FakeClock()
    echoes = Deduplicator(clock=clock)
    echoes.record_direct([InboxSignal(ME, P)])
    assert echoes.filter_new([InboxSignal(ME, P)]) == []
    clock.now += DEDUPLICATION_SECONDS - 1
    echoes.record_direct([InboxSignal(ME, P)])
    clock.now += 2
    assert echoes.filter_new([InboxSignal(ME, P)]) == []


def test_seen_notifications_can_be_forgotten_immediately() -> None:
    echoes = Deduplicator()
    echoes.record_direct([InboxSignal(ME, P)])
    echoes.clear_direct()
    assert echoes.filter_new([InboxSignal(ME, P)]) == [InboxSignal(ME, P)]


def test_unmatched_notification_expires() -> None:
    clock = FakeClock()
    echoes = Deduplicator(clock=clock)
    echoes.record_direct([InboxSignal(ME, P)])
    clock.now += DEDUPLICATION_SECONDS + 1
    assert echoes.filter_new([InboxSignal(ME, P)]) == [InboxSignal(ME, P)]
    clock.now += DEDUPLICATION_SECONDS + 1
    echoes.record_direct([InboxSignal(ME, P, 5)])
    assert list(echoes._balances) == [InboxSignal(ME, P, 5)]
