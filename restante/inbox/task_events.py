"""Tell A2A tasks that their events have moved.

The inbox does not depend on the code for tasks. That code registers `EngineContext.on_task_events`,
which is called before the commit. Only events with `has_task` are reported.
"""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy.orm import Session

from restante.context import context
from restante.lifecycle import State
from restante.storage.transaction import TransactionLocal, before_commit

_MOVED: TransactionLocal[list[TaskEvent]] = TransactionLocal()


@dataclass(frozen=True, slots=True)
class TaskEvent:
    """An event of a task, in its new state. `result` is the JSON text of its ack's result."""

    event_id: bytes
    state: State
    result: bytes | None = None
    reason: str | None = None


def emit_task_event(
    session: Session,
    event_id: bytes,
    state: State,
    *,
    result: bytes | None = None,
    reason: str | None = None,
) -> None:
    """Queue a locked event's new state for its task."""
    _MOVED.setdefault(session, []).append(TaskEvent(event_id, state, result, reason))
    before_commit(session, update_tasks)


def update_tasks(session: Session) -> None:
    """Apply the queued states to their tasks. This runs automatically before the commit."""
    moved, listener = _MOVED.pop(session), context(session).on_task_events
    if moved and listener is not None:
        listener(session, moved)
