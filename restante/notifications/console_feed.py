"""Tell open console pages which topics have changed in their tenant, at most once a second.

These updates carry no data. They travel as ordinary notifications, with the tenant in place of the
inbox and the topic in place of the project. Requests only record topics in memory and a background
job sends them, so an open console does not slow requests down.
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Iterable, Mapping
from enum import StrEnum
from typing import Any

from sqlalchemy import bindparam, select

from restante.notifications.notify import Notification, notify, notify_maintenance
from restante.notifications.streams import Stream, SubscriberT
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.tables.accounts import operator, operator_session

PLATFORM_ID = b"\0" * 16
"""The stand-in tenant id for platform operators, who belong to no tenant."""


class Topic(StrEnum):
    """A kind of data that a console page shows and can subscribe to."""

    EVENTS = "events"
    QUARANTINE = "quarantine"
    AGENTS = "agents"
    CALLBACKS = "callbacks"
    SOURCES = "sources"
    SCOPES = "scopes"
    ASSIGNMENTS = "assignments"
    ROOMS = "rooms"
    MEMORY = "memory"
    TENANT = "tenant"
    FIGURES = "figures"  # Sent at every sample, to cover changes that were not reported.

    @property
    def id(self) -> bytes:
        """The 16 bytes that represent the topic in a notification's `project_id`."""
        return self.value.encode().ljust(16, b"\0")


TOPICS: Mapping[bytes, Topic] = {topic.id: topic for topic in Topic}
ALL_TOPIC_IDS = frozenset(TOPICS)


class ChangedTopics:
    """The topics that this process has changed but not yet announced, by tenant."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._changes: set[tuple[bytes, Topic]] = set()

    def record(self, tenant_id: bytes, topics: Iterable[Topic]) -> None:
        """Record that these topics may have changed in a tenant."""
        with self._lock:
            self._changes.update((tenant_id, topic) for topic in topics)

    def has_pending(self) -> bool:
        """Return whether a change waits to be announced."""
        return bool(self._changes)

    def take(self) -> set[tuple[bytes, Topic]]:
        """Remove and return all recorded (tenant id, topic) pairs."""
        with self._lock:
            changes, self._changes = self._changes, set()
        return changes


def notify_consoles(session: Session, changes: Collection[tuple[bytes, Topic]]) -> int:
    """Announce changed topics to tenants with a signed-in operator. Return the number sent."""
    tenants = sorted({tenant_id for tenant_id, _ in changes})
    if not tenants:
        return 0
    values = {"tenants": tenants, "now": database_now(session)}
    watched = set(session.execute(_TENANTS_WITH_SESSIONS, values).scalars())
    to_send = sorted((tenant_id, topic) for tenant_id, topic in changes if tenant_id in watched)
    for tenant_id, topic in to_send:
        notify(session, tenant_id, topic.id)
    notify_maintenance(session)
    return len(to_send)


_TENANTS_WITH_SESSIONS = (
    select(operator.c.tenant_id)
    .join(operator_session, operator_session.c.operator_id == operator.c.operator_id)
    .where(
        operator.c.tenant_id.in_(bindparam("tenants", expanding=True)),
        operator_session.c.expires_at > bindparam("now"),
    )
    .distinct()
)


class ConsoleStream(Stream[SubscriberT]):
    """An operator's stream, which also records the topics that it was notified of."""

    __slots__ = ("topics",)

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.topics: set[Topic] = set()

    def deliver(self, notification: Notification) -> bool:
        """Record the notification's topic, and return whether it woke the subscriber."""
        if notification.project_id in self.project_ids:
            self.topics.add(TOPICS[notification.project_id])
        return super().deliver(notification)

    def take_topics(self) -> list[Topic]:
        """Remove and return the recorded topics, sorted by name."""
        topics, self.topics = self.topics, set()
        return sorted(topics)

    def request_recheck(self) -> None:
        """Make the page refresh, because a notification may have been lost."""
        self.deliver(Notification(self.recipient_id, Topic.FIGURES.id))
