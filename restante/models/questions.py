"""Models for inboxes that people answer: who may answer, and who did."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import (
    ForeignKey,
    Index,
    String,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.ids import Prefix
from restante.models.base import Model, Resource
from restante.models.types import Hash, Id, ascii_text


class Answerer(Model):
    """One member who may answer the questions in an agent's inbox."""

    __tablename__ = "restante_answerer"

    agent_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    member_id: Mapped[bytes] = mapped_column(
        Id, ForeignKey("restante_member.member_id"), primary_key=True
    )

    __table_args__ = (
        # Finds the inboxes that a member answers.
        Index(None, "member_id"),
    )


class Answer(Resource):
    """The proof that a member completed an event.

    The answer's value is in the event's result. A row stays until its event is erased or leaves the
    archive.
    """

    __tablename__ = "restante_answer"
    prefix = Prefix.EVENT

    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    recipient_id: Mapped[bytes] = mapped_column(Id)
    member_id: Mapped[bytes] = mapped_column(Id)
    email: Mapped[str] = mapped_column(String(254))
    decision: Mapped[str] = mapped_column(ascii_text(8))
    summary: Mapped[str] = mapped_column(String(200))
    """The start of the question, because the payload is deleted when the event is completed."""
    answered_at: Mapped[datetime]
    reply_hash: Mapped[bytes] = mapped_column(Hash)
    """Recognises a form that is submitted twice."""

    __table_args__ = (
        # Lists the answers of one inbox.
        Index(None, "recipient_id", "answered_at", "event_id"),
    )
