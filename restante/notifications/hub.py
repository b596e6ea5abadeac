"""Wake the long polls and streams of this process when a notification arrives.

A subscription holds a flag, not a queue, so notifications that it has not consumed yet merge into
one. This module does not access the database. Its `threading` locks are cooperative under gevent.
"""

from __future__ import annotations

import random
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from typing import Self

from restante.notifications.notify import InboxSignal
from restante.notifications.polls import PollGroups


class Subscription:
    """One subscriber that waits for notifications about some projects of an inbox.

    `head` is the highest sequence number in any notification for the inbox so far.
    `notified_at` is the monotonic time of the latest notification.
    """

    def __init__(self, hub: Hub, recipient_id: bytes, project_ids: Iterable[bytes]) -> None:
        self._hub = hub
        self._woken = threading.Event()
        self.recipient_id = recipient_id
        self.project_ids = frozenset(project_ids)
        self.head = 0
        self.notified = False
        self.notified_at = 0.0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def deliver(self, notification: InboxSignal) -> bool:
        """Handle a notification for this inbox, and return whether it woke the subscriber."""
        if notification.head is not None and notification.head > self.head:
            self.head = notification.head
        if notification.project_id not in self.project_ids:
            return False
        self.notified_at = time.monotonic()
        if self.notified:
            return False
        self.notified = True
        self._woken.set()
        return True

    def wake(self) -> None:
        """Wake the subscriber without marking it as notified."""
        self._woken.set()

    def wait(self, timeout_seconds: float | None = None) -> bool:
        """Wait for a notification and consume it. Return False on timeout or if the hub drains."""
        deadline = None if timeout_seconds is None else time.monotonic() + timeout_seconds
        while not self.notified and not self._hub.draining:
            remaining = None if deadline is None else deadline - time.monotonic()
            if remaining is not None and remaining <= 0:
                break
            self.sleep(remaining)
        return self.consume()

    def request_recheck(self) -> None:
        """Make the subscriber check its inbox, because a notification may have been lost."""
        self.notified, self.notified_at = True, time.monotonic()
        self._woken.set()

    def consume(self) -> bool:
        """Clear the notified flag and return its previous value."""
        if self.notified:
            self.notified = False
            return True
        return False

    def sleep(self, timeout_seconds: float | None = None) -> None:
        """Wait until woken or until the timeout. Return at once if woken since the last call."""
        self._woken.wait(timeout_seconds)
        self._woken.clear()

    def close(self) -> None:
        """Unsubscribe."""
        self._hub.remove(self)


class ForwardingSubscription(Subscription):
    """A subscription that wakes another one, so that a subscriber can wait for two things."""

    def __init__(
        self, hub: Hub, recipient_id: bytes, project_ids: Iterable[bytes], target: Subscription
    ) -> None:
        super().__init__(hub, recipient_id, project_ids)
        self._target = target
        hub.add(self)

    def deliver(self, notification: InboxSignal) -> bool:
        """Wake the target if the notification is for one of the projects."""
        if notification.project_id in self.project_ids:
            self._target.request_recheck()
        return False


class Hub:
    """The subscriptions of one process.

    Attributes:
        forward: Called with this process's own notifications, to pass them to other processes.
        on_wake: Called with each subscription that a notification wakes.
        draining: Whether the process is shutting down.
        polls: The groups of equal long polls.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._subscriptions: dict[bytes, tuple[Subscription, ...]] = {}
        self.forward: Callable[[Sequence[InboxSignal]], None] | None = None
        self.on_wake: Callable[[Subscription], None] | None = None
        self.draining = False
        self.polls = PollGroups()
        self.wake_count = 0
        """The number of times that a notification has woken a subscriber."""

    def subscribe(self, recipient_id: bytes, project_ids: Iterable[bytes]) -> Subscription:
        """Create and add a subscription. Close it afterwards, or use it as a context manager."""
        subscription = Subscription(self, recipient_id, project_ids)
        self.add(subscription)
        return subscription

    def add(self, subscription: Subscription) -> None:
        """Start delivering notifications to a subscription."""
        with self._lock:
            current = self.get_subscriptions(subscription.recipient_id)
            self._subscriptions[subscription.recipient_id] = (*current, subscription)

    def remove(self, subscription: Subscription) -> None:
        """Remove a subscription if it is still present."""
        with self._lock:
            current = self.get_subscriptions(subscription.recipient_id)
            remaining = tuple(other for other in current if other is not subscription)
            if remaining:
                self._subscriptions[subscription.recipient_id] = remaining
            else:
                self._subscriptions.pop(subscription.recipient_id, None)

    def publish(self, notifications: Sequence[InboxSignal]) -> None:
        """Deliver and forward notifications that this process committed (`EngineContext.on_notify`)."""
        self.deliver(notifications)
        if self.forward is not None:
            self.forward(notifications)

    def deliver(self, notifications: Iterable[InboxSignal]) -> int:
        """Deliver notifications to this process's subscribers, and return how many woke."""
        woken = 0
        for notification in notifications:
            subscriptions = list(self.get_subscriptions(notification.recipient_id))
            random.shuffle(subscriptions)  # Otherwise the oldest replica would get all the work.
            for subscription in subscriptions:
                if subscription.deliver(notification):
                    woken += 1
                    if self.on_wake is not None:
                        self.on_wake(subscription)
        self.wake_count += woken
        return woken

    def request_recheck(self) -> None:
        """Make all subscribers check their inboxes, because notifications may have been lost."""
        for subscription in self._list_subscriptions():
            subscription.request_recheck()

    def get_subscriptions(self, recipient_id: bytes) -> tuple[Subscription, ...]:
        """Return the subscriptions to an inbox."""
        return self._subscriptions.get(recipient_id, ())

    @property
    def is_empty(self) -> bool:
        """Whether this process has no subscribers."""
        return not self._subscriptions

    def drain(self) -> None:
        """End all current and future waits, because the process is shutting down."""
        self.draining = True
        for subscription in self._list_subscriptions():
            subscription.wake()

    def _list_subscriptions(self) -> list[Subscription]:
        with self._lock:
            return [each for group in self._subscriptions.values() for each in group]


DEDUPLICATION_SECONDS = 5.0


class Deduplicator:
    """A filter that stops the tailer from repeating notifications that arrived directly.

    A notification reaches a process twice, in either order: directly (from its own commit or a
    peer's datagram), and as a row of the notification table. Each direct arrival cancels exactly
    one row, so a second, equal notification is still delivered.

    Arrivals are remembered for a few seconds, even for inboxes without a subscriber. A new
    subscriber's first query already covers the earlier notifications.
    """

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._balances: OrderedDict[InboxSignal, tuple[int, float]] = OrderedDict()
        """The direct arrivals minus the rows, and when that balance expires. The oldest is first."""

    def record_direct(self, notifications: Iterable[InboxSignal]) -> None:
        """Record notifications that arrived directly."""
        with self._lock:
            for notification in notifications:
                self._add(notification, 1)

    def filter_new(self, notifications: Iterable[InboxSignal]) -> list[InboxSignal]:
        """Return the notifications from the table that did not arrive directly."""
        with self._lock:
            return [each for each in notifications if self._add(each, -1) < 0]

    def clear_direct(self) -> None:
        """Clear the direct arrivals, because the tailer may never read their rows."""
        with self._lock:
            self._balances = OrderedDict((n, b) for n, b in self._balances.items() if b[0] < 0)

    def _add(self, notification: InboxSignal, amount: int) -> int:
        """Change the balance of a notification, and return it."""
        now, balances = self._clock(), self._balances
        while balances and next(iter(balances.values()))[1] < now:
            balances.popitem(last=False)
        balance = balances.pop(notification, (0, now))[0] + amount
        if balance:
            balances[notification] = balance, now + DEDUPLICATION_SECONDS
        return balance
