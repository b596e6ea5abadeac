"""An agent that sends each order confirmation once, even if its event is delivered twice.

README.md in this folder explains how to run the example.
"""

from __future__ import annotations

import json
from typing import Any

from sqlalchemy import String, Text, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from restante_agent import AttemptFailed, Delivery


class MailBase(DeclarativeBase):
    """The base class for the email service's tables, which are in a separate database."""


class SentEmail(MailBase):
    """An email that the service accepted. `work_id` is its idempotency key."""

    __tablename__ = "mail_sent"
    work_id: Mapped[str] = mapped_column(String(64), primary_key=True)
    body: Mapped[str] = mapped_column(Text)


class ConflictingEmail(Exception):
    """A different email was already sent with this work ID."""


def accept(session: Session, work: dict[str, Any]) -> bool:
    """Store the email unless its work ID is already known, and return whether it is new."""
    body = json.dumps(work, sort_keys=True)
    sent = session.get(SentEmail, work["work_id"])
    if sent is None:
        session.add(SentEmail(work_id=work["work_id"], body=body))
        try:
            session.commit()
        except IntegrityError:  # Another worker stored the same email first.
            session.rollback()
            sent = session.get_one(SentEmail, work["work_id"])
        else:
            return True
    if sent.body != body:
        raise ConflictingEmail(work["work_id"])
    return False


def make_handler(session_factory: Any) -> Any:
    """Return a handler for `restante_agent.Agent`. Its result appears in the event's receipt."""

    def handle(delivery: Delivery) -> dict[str, Any]:
        work = delivery.payload
        with session_factory() as session:
            try:
                new = accept(session, work)
            except ConflictingEmail as error:
                raise AttemptFailed("conflicting_email", str(error)) from error
        return {"work_id": work["work_id"], "duplicate": not new}

    return handle


def count_sent(session: Session) -> int:
    """Return the number of emails that the service has accepted."""
    return len(session.scalars(select(SentEmail)).all())
