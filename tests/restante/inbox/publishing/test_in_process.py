"""Tests for publishing inside an application's transaction."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from sqlalchemy import update
from sqlalchemy.orm import Session

from restante.errors import InboxFull, RecipientRefused, ValidationFailed
from restante.inbox import publish
from restante.inbox.events.publication import Published
from restante.models.accounts import Tenant
from restante.models.notifications import Notification
from tests.restante.snapshot import unchanged
from tests.support.factories import AgentInbox


@pytest.fixture
def session(inbox: AgentInbox) -> Iterator[Session]:
    with Session(inbox.database.engine) as session:
        yield session


def put(session: Session, inbox: AgentInbox, **members: object) -> Published:
    (published,) = publish(session, inbox.tenant.service, [inbox.publication(**members)])
    return published


def rename(session: Session, name: str) -> None:
    """The application's own change."""
    session.execute(update(Tenant).values(name=name))


def names(inbox: AgentInbox) -> list[str]:
    return list(inbox.run(lambda s: s.connection().execute(Tenant.__table__.select()).all())[0])[
        1:2
    ]


def test_sequence_numbers_are_assigned_at_once(inbox: AgentInbox, session: Session) -> None:
    rename(session, "new")
    first, second = put(session, inbox), put(session, inbox, ordering_key="k")
    assert (first.sequence_number, second.sequence_number) == (1, 2)
    assert first.event_id < second.event_id
    session.commit()
    assert names(inbox) == ["new"]
    assert len(inbox.take()) == 2
    third = put(session, inbox)
    session.commit()
    assert third.sequence_number == 3


def test_rollback_discards_events_and_notifications(inbox: AgentInbox, session: Session) -> None:
    with unchanged(inbox.database):
        rename(session, "new")
        put(session, inbox)
        session.rollback()
        session.commit()
    put(session, inbox)
    session.commit()
    notifications = inbox.run(lambda s: s.execute(Notification.__table__.select()).all())
    assert (len(notifications), inbox.inbox_row().head) == (1, 1)


def test_rejected_publish_leaves_no_partial_events(inbox: AgentInbox, session: Session) -> None:
    kept = put(session, inbox)
    with pytest.raises(ValidationFailed):
        publish(
            session,
            inbox.tenant.service,
            [inbox.publication(), inbox.publication(expires_in_seconds=0)],
        )
    with pytest.raises(RecipientRefused):
        put(session, inbox, recipients=(b"\0" * 16,))
    session.commit()
    assert (kept.sequence_number, inbox.inbox_row().head) == (1, 1)


def test_full_inbox_undoes_only_the_failed_publish(inbox: AgentInbox, session: Session) -> None:
    inbox.set_limits(max_pending=1)
    rename(session, "new")
    kept = put(session, inbox, supersedes_key="s")
    too_many = [inbox.publication(supersedes_key="s"), inbox.publication()]
    with pytest.raises(InboxFull):
        publish(session, inbox.tenant.service, too_many)
    session.commit()
    assert (names(inbox), inbox.take_one().id) == (["new"], kept.event_id)


def test_savepoint_rollback_discards_only_its_events(inbox: AgentInbox, session: Session) -> None:
    before = put(session, inbox)
    inner = session.begin_nested()
    put(session, inbox)
    inner.rollback()
    after = put(session, inbox)
    with session.begin_nested():
        kept = put(session, inbox)
    session.commit()
    assert [event.id for event in inbox.take()] == [p.event_id for p in (before, after, kept)]
    assert inbox.inbox_row().head == 3


def test_savepoint_rollback_discards_the_first_publication(
    inbox: AgentInbox, session: Session
) -> None:
    rename(session, "new")
    inner = session.begin_nested()
    put(session, inbox)
    inner.rollback()
    session.commit()
    assert (names(inbox), inbox.inbox_row().head) == (["new"], 0)
