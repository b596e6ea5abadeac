"""Look up the person who answered an event. `restante.questions` records the answers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypedDict

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.ids import Prefix, encode_id
from restante.models.questions import Answer


class AnsweredBy(TypedDict):
    """The `answered_by` field of a receipt or a report: a member's public id and email address."""

    id: str
    email: str


def build_answered_by(member_id: bytes, email: str) -> AnsweredBy:
    """Return the `answered_by` field for a member."""
    return {"id": encode_id(Prefix.MEMBER, member_id), "email": email}


def load_answered_by(session: Session, event_id: bytes) -> AnsweredBy | None:
    """Return the person who answered an event, or None if no person did or the event was erased."""
    query = select(Answer.member_id, Answer.email).filter_by(event_id=event_id)
    row = session.execute(query).first()
    return None if row is None else build_answered_by(row.member_id, row.email)


def load_answers(session: Session, event_ids: Sequence[bytes]) -> dict[bytes, Answer]:
    """Return the answers that people gave to these events, by event id."""
    query = select(Answer).where(Answer.event_id.in_(event_ids))
    return {answer.event_id: answer for answer in session.scalars(query)} if event_ids else {}
