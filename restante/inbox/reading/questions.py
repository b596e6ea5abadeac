"""Look up the questions that an agent has asked, and the events that have waited for them."""

from __future__ import annotations

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.ids import Prefix, decode_id
from restante.inbox.events import lookup, timeline
from restante.inbox.events.answered_by import load_answers
from restante.inbox.events.lookup import RowWithPayload, StoredRow
from restante.inbox.state import reports
from restante.lifecycle import STATUS_BY_STATE
from restante.models.inbox import EventCopy
from restante.permissions.principal import Principal

DELETED = "deleted"
"""The outcome of a question whose answer is missing, such as after retention or an erasure."""
MAX_ORIGINALS = 20


def find_asker(session: Session, agent: Principal, question_id: bytes) -> StoredRow | None:
    """Return the agent's event that has asked this question, as its latest or an earlier one."""
    question = _find_own(session, agent, question_id, StoredRow)
    cause = question and orjson.loads(question.envelope)["causation_id"]
    asker_id = decode_id(Prefix.EVENT, cause or "")
    if asker_id is None or question_id not in timeline.list_questions(session, [asker_id]):
        return None
    asker = lookup.load_events(session, [asker_id], StoredRow).get(asker_id)
    return asker.row if asker else None


def find_question_text(session: Session, agent: Principal, question_id: bytes) -> bytes | None:
    """Return as JSON text what is left of a question that the agent has published.

    That is its payload until it is completed. After a person's answer, it is the start of its text.
    """
    question = _find_own(session, agent, question_id, RowWithPayload)
    if question is None:
        return None
    answer = load_answers(session, [question_id]).get(question_id)
    return question.payload if answer is None else orjson.dumps(answer.summary)


def load_outcomes(session: Session, event_id: bytes) -> dict[bytes, str]:
    """Return how an event's questions have ended, by their ids and oldest first.

    An outcome is a person's decision, or else the question's status, or `DELETED`.
    """
    ids = list(timeline.load_questions(session, event_id).values())
    outcomes = dict.fromkeys(ids, DELETED)
    found = lookup.load_events(session, ids, StoredRow)
    answers = load_answers(session, ids)
    for question_id, question in found.items():
        if question_id in answers:
            outcomes[question_id] = answers[question_id].decision
        elif not timeline.is_erased(session, question_id):
            outcomes[question_id] = STATUS_BY_STATE[question.state]
    return outcomes


def load_inherited_outcomes(session: Session, event: StoredRow) -> dict[bytes, str]:
    """Return `load_outcomes` of the events that this one is an amended, resent or rerouted copy of."""
    if orjson.loads(event.envelope)["type"] == reports.EVENT_TYPE:
        return {}  # Its original is another agent's task.
    outcomes: dict[bytes, str] = {}
    copy_id = event.event_id
    for _ in range(MAX_ORIGINALS):
        original_id = session.scalar(select(EventCopy.original_id).filter_by(event_id=copy_id))
        if original_id is None:
            break
        outcomes, copy_id = load_outcomes(session, original_id) | outcomes, original_id
    return outcomes


def _find_own(
    session: Session, agent: Principal, event_id: bytes, row_type: type[lookup.RowT_co]
) -> lookup.RowT_co | None:
    event = lookup.load_events(session, [event_id], row_type).get(event_id)
    if event is None or orjson.loads(event.row.envelope)["producer"]["id"] != agent.public_id:
        return None
    return event.row
