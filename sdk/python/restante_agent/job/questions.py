"""Match a question of `Delivery.ask` with the answer that the server has saved under its name."""

from __future__ import annotations

import json

from restante_agent import _json, errors
from restante_agent.types import Answer, SavedAnswer
from restante_agent.types.outcomes import Reject, Waiting


def find_mismatch(asked: Waiting, saved: SavedAnswer) -> Reject | None:
    """Return the rejection for an answer that was given to another question, or None."""
    if saved.question is None:  # It was erased.
        return None
    # A saved step is not run again, so the run cannot see that its function has used the name.
    if saved.step not in (None, asked.step):
        return Reject(
            f"question_changed: The question {asked.name!r} was asked in the step {saved.step!r}, so"
            " its answer does not count anywhere else. Give each question its own name."
        )
    is_same_payload = _to_canonical(asked.question.payload) == _to_canonical(saved.question)
    if is_same_payload and [saved.to] == list(asked.question.recipients):
        return None
    return Reject(
        f"question_changed: The question {asked.name!r} has another"
        f" {'recipient' if is_same_payload else 'payload'} than when it was asked, so its answer does"
        " not count. Compute the question in a step of its own, so that it is the same in every run."
    )


def read_answer(name: str, saved: SavedAnswer) -> Answer:
    """Return an answer as a handler gets it. Raises AskFailed if the question has no result."""
    if saved.question is None or saved.status != "completed":
        status = "erased" if saved.question is None else saved.status
        reason = saved.quarantine_reason or ""
        raise errors.AskFailed(status, reason, event_id=saved.event_id, name=name)
    result = _json.copy(saved.result)
    if saved.answered_by is None:  # An agent can write any result.
        return Answer(value=result)
    return Answer(decision=result["decision"], value=result["value"], answered_by=saved.answered_by)


def _to_canonical(payload: object) -> str:
    return json.dumps(_json.copy(payload), sort_keys=True)
