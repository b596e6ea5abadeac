"""Tests for the schema constraints on event rows."""

from __future__ import annotations

import pytest
from sqlalchemy import Update, insert, update
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from restante.lifecycle import State
from restante.models.inbox import InboxEvent, PublicationKey, ScheduledEvent
from tests.support.factories import AgentInbox

pytestmark = pytest.mark.quick

FORBIDDEN = [
    ("pending", {"state": State.CLAIMED}),
    ("pending", {"consumer": "somebody"}),
    ("pending", {"state": State.COMPLETED}),
    ("pending", {"state": State.WAITING}),
    ("pending", {"state": 9}),
    ("pending", {"state": State.SCHEDULED}),
    ("claimed", {"claim_expires_at": None}),
    ("claimed", {"consumer": None}),
    ("claimed", {"state": State.CLAIMABLE}),
    ("claimed", {"state": State.QUARANTINED}),
    ("completed", {"finished_at": None}),
    ("completed", {"consumer": "somebody"}),
    ("completed", {"state": State.CLAIMABLE}),
    ("pending", {"sequence_number": None}),
]


def is_rejected(inbox: AgentInbox, statement: Update) -> bool:
    """Return whether the database rejects the statement."""
    try:
        inbox.run(lambda session: session.execute(statement))
    except DBAPIError:
        return True
    return False


def test_schema_rejects_inconsistent_inbox_rows(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    for name, values in FORBIDDEN:
        condition = InboxEvent.event_id == events_by_state[name]
        statement = update(InboxEvent).where(condition).values(values)
        assert is_rejected(inbox, statement), (name, values)


def test_schema_rejects_inconsistent_scheduled_rows(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    condition = ScheduledEvent.event_id == events_by_state["scheduled"]
    for values in ({"state": State.CANCELLED}, {"due_at": None}, {"state": State.CLAIMABLE}):
        statement = update(ScheduledEvent).where(condition).values(values)
        assert is_rejected(inbox, statement), values


def test_schema_rejects_duplicate_idempotency_key(inbox: AgentInbox) -> None:
    inbox.publish(idempotency_key="k")

    def copy(session: Session) -> None:
        row = session.execute(PublicationKey.__table__.select()).one()
        session.execute(insert(PublicationKey), [dict(row._mapping)])

    with pytest.raises(DBAPIError):
        inbox.run(copy)
