"""Test which commits send notifications."""

from __future__ import annotations

import pytest
from sqlalchemy import func, select
from sqlalchemy.orm import Session

from restante.inbox.publishing.publish import publish
from restante.models.notifications import Notification
from restante.notifications.hub import Hub
from restante.notifications.notify import InboxSignal
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, Tenant, pass_time

pytestmark = pytest.mark.quick


@pytest.fixture
def hub(database: TestDatabase) -> Hub:
    hub = Hub()
    database.context.on_notify = hub.publish
    return hub


def wakes(database: TestDatabase) -> int:
    count = select(func.count()).select_from(Notification)
    return database.run(lambda session: session.execute(count).scalar_one())


def test_publish_notifies_each_recipient_once(
    database: TestDatabase, hub: Hub, tenant: Tenant, inbox: AgentInbox
) -> None:
    other, stranger = tenant.agent(), tenant.agent()
    p = tenant.projects["p"].id
    bells = [hub.subscribe(who.id, [p]) for who in (inbox, other, stranger)]
    inbox.publish_many([inbox.publication(recipients=(inbox.id, other.id)) for _ in range(3)])
    assert [bell.consume() for bell in bells] == [True, True, False]
    assert [bell.head for bell in bells] == [3, 3, 0]
    assert hub.wake_count == 2
    assert wakes(database) == 2


def test_rollback_does_not_notify(database: TestDatabase, hub: Hub, inbox: AgentInbox) -> None:
    bell = hub.subscribe(inbox.id, [p.id for p in inbox.tenant.projects.values()])

    def work(session: Session) -> None:
        publish(session, inbox.tenant.service, [inbox.publication()])
        raise RuntimeError("changed my mind")

    with pytest.raises(RuntimeError):
        database.run(work)
    assert not bell.notified
    assert wakes(database) == 0
    assert inbox.inbox_row().head == 0


def test_event_becoming_claimable_again_notifies(hub: Hub, inbox: AgentInbox) -> None:
    bell = hub.subscribe(inbox.id, [inbox.tenant.projects["p"].id])
    inbox.publish()
    assert bell.consume()
    event = inbox.take_one()
    assert not bell.notified
    inbox.release(event)
    assert bell.consume()
    inbox.fail(inbox.take_one(), delay=60)
    assert not bell.notified
    pass_time(inbox.database, 61)
    inbox.run_due()
    assert bell.consume()
    inbox.take_one(lease_seconds=10)
    pass_time(inbox.database, 11)
    inbox.run_due()
    pass_time(inbox.database, 10)
    inbox.run_due()
    assert bell.consume()


def test_scheduled_event_notifies_when_due(hub: Hub, inbox: AgentInbox) -> None:
    bell = hub.subscribe(inbox.id, [inbox.tenant.projects["p"].id])
    inbox.publish(delay_seconds=60.0)
    assert not bell.notified
    pass_time(inbox.database, 61)
    inbox.run_due()
    assert bell.consume()
    assert bell.head == 1


def test_settling_key_head_notifies_for_next_event(hub: Hub, inbox: AgentInbox) -> None:
    inbox.publish_many([inbox.publication(ordering_key="k") for _ in range(2)])
    first = inbox.take_one()
    bell = hub.subscribe(inbox.id, [inbox.tenant.projects["p"].id])
    inbox.ack(first)
    assert bell.consume()


def test_notification_has_inbox_project_and_head(database: TestDatabase, inbox: AgentInbox) -> None:
    told: list[InboxSignal] = []
    database.context.on_notify = told.extend
    inbox.publish()
    inbox.publish(project="q")
    p, q = (inbox.tenant.projects[slug].id for slug in "pq")
    assert told == [InboxSignal(inbox.id, p, 1), InboxSignal(inbox.id, q, 2)]
