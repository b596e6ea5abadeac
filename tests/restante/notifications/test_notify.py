"""Test which commits send notifications."""

from __future__ import annotations

import pytest
from sqlalchemy import func, select

from restante.inbox.publishing.publish import publish
from restante.notifications.hub import Hub
from restante.notifications.notify import Notification
from restante.session import Session
from restante.storage.tables.notifications import notification
from testkit.factories import Mailbox, Tenant, pass_time
from tests.support.databases import TestDatabase


@pytest.fixture
def hub(database: TestDatabase) -> Hub:
    hub = Hub()
    database.context.on_notify = hub.publish
    return hub


def wakes(database: TestDatabase) -> int:
    count = select(func.count()).select_from(notification)
    return database.run(lambda session: session.execute(count).scalar_one())


def test_publish_notifies_each_recipient_once(
    database: TestDatabase, hub: Hub, tenant: Tenant, mail: Mailbox
) -> None:
    other, stranger = tenant.agent(), tenant.agent()
    p = tenant.projects["p"].id
    bells = [hub.subscribe(who.id, [p]) for who in (mail, other, stranger)]
    mail.publish_many([mail.publication(recipients=(mail.id, other.id)) for _ in range(3)])
    assert [bell.consume() for bell in bells] == [True, True, False]
    assert [bell.head for bell in bells] == [3, 3, 0]
    assert hub.wake_count == 2
    assert wakes(database) == 2


def test_rollback_does_not_notify(database: TestDatabase, hub: Hub, mail: Mailbox) -> None:
    bell = hub.subscribe(mail.id, [p.id for p in mail.tenant.projects.values()])

    def work(session: Session) -> None:
        publish(session, mail.tenant.service, [mail.publication()])
        raise RuntimeError("changed my mind")

    with pytest.raises(RuntimeError):
        database.run(work)
    assert not bell.notified
    assert wakes(database) == 0
    assert mail.inbox_row().head == 0


def test_event_becoming_claimable_again_notifies(hub: Hub, mail: Mailbox) -> None:
    bell = hub.subscribe(mail.id, [mail.tenant.projects["p"].id])
    mail.publish()
    assert bell.consume()
    event = mail.take_one()
    assert not bell.notified
    mail.release(event)
    assert bell.consume()
    mail.fail(mail.take_one(), delay=60)
    assert not bell.notified
    pass_time(mail.database, 61)
    mail.run_due()
    assert bell.consume()
    mail.take_one(lease_seconds=10)
    pass_time(mail.database, 11)
    mail.run_due()
    pass_time(mail.database, 10)
    mail.run_due()
    assert bell.consume()


def test_scheduled_event_notifies_when_due(hub: Hub, mail: Mailbox) -> None:
    bell = hub.subscribe(mail.id, [mail.tenant.projects["p"].id])
    mail.publish(delay_seconds=60.0)
    assert not bell.notified
    pass_time(mail.database, 61)
    mail.run_due()
    assert bell.consume()
    assert bell.head == 1


def test_settling_key_head_notifies_for_next_event(hub: Hub, mail: Mailbox) -> None:
    mail.publish_many([mail.publication(ordering_key="k") for _ in range(2)])
    first = mail.take_one()
    bell = hub.subscribe(mail.id, [mail.tenant.projects["p"].id])
    mail.ack(first)
    assert bell.consume()


def test_notification_has_inbox_project_and_head(database: TestDatabase, mail: Mailbox) -> None:
    told: list[Notification] = []
    database.context.on_notify = told.extend
    mail.publish()
    mail.publish(project="q")
    p, q = (mail.tenant.projects[slug].id for slug in "pq")
    assert told == [Notification(mail.id, p, 1), Notification(mail.id, q, 2)]
