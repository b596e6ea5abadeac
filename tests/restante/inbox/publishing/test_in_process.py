"""Tests for publishing inside an application's transaction."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from sqlalchemy import update
from sqlalchemy.orm import Session

from restante.context import EngineContext
from restante.errors import InboxFull, RecipientRefused, ValidationFailed
from restante.inbox.publishing.publication import Published
from restante.inbox.publishing.publish import publish
from restante.storage.tables.accounts import tenant as tenants
from testkit.factories import Mailbox
from tests.restante.snapshot import unchanged


@pytest.fixture
def session(mail: Mailbox) -> Iterator[Session]:
    with Session(mail.database.engine) as session:
        yield session


def put(session: Session, mail: Mailbox, **members: object) -> Published:
    (published,) = publish(session, mail.tenant.service, [mail.publication(**members)])
    return published


def rename(session: Session, name: str) -> None:
    """The application's own change."""
    session.execute(update(tenants).values(name=name))


def names(mail: Mailbox) -> list[str]:
    return list(mail.run(lambda s: s.connection().execute(tenants.select()).all())[0])[1:2]


def test_sequence_numbers_are_assigned_at_commit(mail: Mailbox, session: Session) -> None:
    rename(session, "new")
    first, second = put(session, mail), put(session, mail, ordering_key="k")
    assert (first.sequence_number, second.sequence_number) == (None, None)
    assert first.event_id < second.event_id
    session.commit()
    assert (first.sequence_number, second.sequence_number) == (1, 2)
    assert names(mail) == ["new"]
    assert len(mail.take()) == 2
    third = put(session, mail)
    session.commit()
    assert third.sequence_number == 3


def test_rollback_discards_events_and_notifications(mail: Mailbox, session: Session) -> None:
    notifications: list[object] = []
    session.info.update({EngineContext: EngineContext(on_notify=notifications.append)})
    with unchanged(mail.database):
        rename(session, "new")
        put(session, mail)
        session.rollback()
        session.commit()
    assert notifications == []
    put(session, mail)
    session.commit()
    assert (len(notifications), mail.inbox_row().head) == (1, 1)


def test_extra_payloads_create_one_event_each(mail: Mailbox, session: Session) -> None:
    alike = mail.publication(payload=b'{"n":1}', extra_payloads=(b'{"n":2}', b'{"n":3}'))
    published = publish(session, mail.tenant.service, [alike, mail.publication(payload=b"{}")])
    session.commit()
    assert [one.sequence_number for one in published] == [1, 2, 3, 4]
    assert [event.told["payload"] for event in mail.take()] == [{"n": 1}, {"n": 2}, {"n": 3}, {}]
    keyed = mail.publication(extra_payloads=(b"{}",), idempotency_key="k")
    with pytest.raises(ValueError, match="several payloads cannot have an idempotency_key"):
        publish(session, mail.tenant.service, [keyed])


def test_rejected_publish_leaves_no_partial_events(mail: Mailbox, session: Session) -> None:
    kept = put(session, mail)
    with pytest.raises(ValidationFailed):
        publish(
            session,
            mail.tenant.service,
            [mail.publication(), mail.publication(expires_in_seconds=0)],
        )
    with pytest.raises(RecipientRefused):
        put(session, mail, recipients=(b"\0" * 16,))
    session.commit()
    assert (kept.sequence_number, mail.inbox_row().head) == (1, 1)


def test_full_inbox_fails_the_application_commit(mail: Mailbox, session: Session) -> None:
    """The application's rows must not commit without their events, even on a retry."""
    mail.set_limits(max_pending=1)
    with unchanged(mail.database):
        rename(session, "new")
        put(session, mail)
        put(session, mail)
        for _ in range(2):
            with pytest.raises(InboxFull):
                session.commit()
        session.rollback()
    put(session, mail)
    session.commit()
    assert mail.inbox_row().head == 1


def test_savepoint_rollback_discards_only_its_events(mail: Mailbox, session: Session) -> None:
    before = put(session, mail)
    inner = session.begin_nested()
    inside = put(session, mail)
    inner.rollback()
    after = put(session, mail)
    with session.begin_nested():
        kept = put(session, mail)
    session.commit()
    numbers = [p.sequence_number for p in (before, inside, after, kept)]
    assert numbers == [1, None, 2, 3]
    assert mail.inbox_row().head == 3


def test_savepoint_rollback_discards_the_first_publication(mail: Mailbox, session: Session) -> None:
    rename(session, "new")
    inner = session.begin_nested()
    put(session, mail)
    inner.rollback()
    session.commit()
    assert (names(mail), mail.inbox_row().head) == (["new"], 0)
