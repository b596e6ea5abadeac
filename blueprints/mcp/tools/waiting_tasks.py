"""Tell a model what has become of a task since it asked a question.

The wait itself is the engine's (see `restante.inbox.leasing.ask`). A task is the event that asked.
"""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

from sqlalchemy.orm import Session

from blueprints.mcp.tools.context import ToolContext
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events.lookup import StoredRow
from restante.inbox.reading.questions import find_asker
from restante.lifecycle import ENDED_STATES, STATUS_BY_STATE, State, awaits_answer, effective_state
from restante.models.types import not_null
from restante.permissions.principal import Principal
from restante.storage.clock import database_now


class Task(NamedTuple):
    """An event that has asked a question, and the time at which it was read."""

    row: StoredRow
    now: datetime


def load_task(context: ToolContext, question_id: str) -> Task | None:
    """Return the caller's event that has asked this question, if there is one."""

    def load(session: Session, agent: Principal) -> Task | None:
        asker = find_asker(session, agent, decode_id(Prefix.EVENT, question_id) or b"")
        return None if asker is None else Task(asker, database_now(session))

    return context.run(load)


def explain_task(context: ToolContext, task: Task | None) -> str:
    """Return the next step for a task, for a result that gives no lease for it."""
    if task is None:
        return "The task no longer exists."
    state = effective_state(task.row, task.now)
    if state in ENDED_STATES:
        return f"The task is {STATUS_BY_STATE[state]}, so do no more work on it."
    if state is State.CLAIMED and task.row.consumer == context.consumer:
        return (
            "The task was claimed again with its answer, perhaps by another chat. If that claim was "
            "yours, held shows the new lease. Otherwise, stop working on the task."
        )
    if state is State.CLAIMED:
        return "Another worker has claimed the task with its answer, so leave the task to it."
    if awaits_answer(task.row):
        question_id = encode_id(Prefix.EVENT, not_null(task.row.question_id))
        return (
            "The task waits without a lease, and claim will return it with its answer or the "
            "question's expiry, also in a later session. Do not work on it or ask again. You need "
            f"not wait for it, but if you want to, call receipt with event_id={question_id} and "
            "seconds."
        )
    return "The task will return with its answer through claim. Do not work on it before then."
