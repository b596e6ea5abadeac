"""Change a task when one of its events moves, or when its caller cancels it.

This runs in the transaction that moves the event. A task follows only its open events, and an ended
task has none. A late ack or a redrive therefore changes nothing.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace

from sqlalchemy import bindparam, select, update
from sqlalchemy.orm import Session

from restante.a2a import tasks
from restante.a2a.agents import Channel
from restante.a2a.errors import TaskNotCancelable, TaskNotFound
from restante.a2a.models import AgentMessage, Part, TaskState
from restante.a2a.results import Outcome, read_result
from restante.errors import EventFinal
from restante.inbox.events import failures, timeline
from restante.inbox.state.cancel import withdraw
from restante.inbox.state.transitions import Change
from restante.lifecycle import ENDED_STATES, RECIPIENT_REMOVED, State
from restante.models.a2a import A2AMessage, A2ATask
from restante.models.types import not_null
from restante.storage.statements import CompiledStatement

SERVER_ACTOR = "restante"
_CLOSE_EVENT = CompiledStatement(
    update(A2AMessage).where(A2AMessage.event_id == bindparam("event")).values(is_open=False)
)


def update_tasks(session: Session, changes: Sequence[Change]) -> None:
    """Apply the new states of events to their tasks. This is one of `EngineContext.followers`."""
    changes = [c for c in changes if c.row.has_task and not c.is_reported_later]
    if not (event_ids := {change.row.event_id for change in changes}):
        return
    rows = session.execute(
        select(A2AMessage.event_id, A2AMessage.task_id).where(
            A2AMessage.event_id.in_(sorted(event_ids)), A2AMessage.is_open
        )
    )
    task_ids = {row.event_id: row.task_id for row in rows}
    by_task: dict[bytes, list[Change]] = {}
    for change in changes:
        if change.row.event_id in task_ids:
            by_task.setdefault(task_ids[change.row.event_id], []).append(change)
    # The end of one event can cancel the task's other events, which must be locked before the task.
    ending = {t for t, moved in by_task.items() if any(c.state in ENDED_STATES for c in moved)}
    open_events = tasks.load_open_events(session, ending) if ending else {}
    tasks.lock_events(session, open_events.keys() - task_ids.keys())
    remaining: dict[bytes, set[bytes]] = defaultdict(set)
    for event_id, task_id in open_events.items():
        remaining[task_id].add(event_id)
    for task_id, moved in sorted(by_task.items()):
        writer = tasks.lock_task(session, task_id)
        for change in moved:
            if not writer.task.is_terminal:
                _follow_event(session, writer, change, remaining[task_id])
        writer.save()


def cancel_task(session: Session, channel: Channel, public_id: str) -> tasks.Task:
    """Cancel a task at once, and return it. The holder of a claimed event is asked to stop.

    Raises:
        TaskNotFound: The caller has no such task with this agent.
        TaskNotCancelable: The task has already ended.
    """
    task = tasks.get_task(session, channel, public_id)
    tasks.lock_ordering_key(session, task)
    open_events = tasks.load_open_events(session, [task.task_id])
    tasks.lock_events(session, open_events)
    writer = tasks.lock_task(session, task.task_id)
    if writer.task.is_terminal:
        raise TaskNotCancelable(
            f"The task cannot be canceled, because it has already ended in {writer.task.state}."
        )
    writer.set_status(TaskState.CANCELED)
    writer.save()
    _cancel_events(session, open_events, channel.caller.public_id, "a2a_task_canceled")
    return writer.task


def cancel_idle_tasks(session: Session, tenant_id: bytes, agent_id: bytes, limit: int) -> bool:
    """Cancel up to `limit` tasks in which a removed agent asked for input. Return whether it had any.

    Such a task has no event that would end it. The inbox is closed, so no message can arrive, and
    the task's lock is enough. This is `EngineContext.on_removal`.
    """
    query = select(A2ATask.task_id).where(
        A2ATask.tenant_id == tenant_id,
        A2ATask.agent_id == agent_id,
        A2ATask.state == TaskState.INPUT_REQUIRED.value,
    )
    task_ids = sorted(session.scalars(query.limit(limit)))
    message = AgentMessage(parts=[Part(text=f"The request was cancelled: {RECIPIENT_REMOVED}")])
    for task_id in task_ids:
        with suppress(TaskNotFound):  # Retention has just deleted it.
            writer = tasks.lock_task(session, task_id)
            if not writer.task.is_terminal:
                writer.set_status(TaskState.CANCELED, message)
                writer.save()
    return bool(task_ids)


def _follow_event(
    session: Session, writer: tasks.TaskWriter, change: Change, open_events: set[bytes]
) -> None:
    if change.state in ENDED_STATES:
        end_message(
            session, writer, change.row.event_id, _get_outcome(session, change), open_events
        )
        return
    state = TaskState.WORKING if change.state is State.CLAIMED else TaskState.SUBMITTED
    if state != writer.task.state:
        writer.set_status(state)


def end_message(
    session: Session,
    writer: tasks.TaskWriter,
    event_id: bytes,
    outcome: Outcome,
    open_events: set[bytes],
) -> None:
    """Apply the outcome of an event to its task, and remove it from the locked `open_events`."""
    open_events.discard(event_id)
    _close_events(session, [event_id])
    for artifact in outcome.artifacts:
        writer.add_artifact(artifact)
    is_full = writer.task.stored_bytes >= tasks.MAX_TASK_BYTES
    if outcome.state is TaskState.INPUT_REQUIRED and is_full:
        outcome = Outcome.with_text(
            TaskState.FAILED,
            f"The agent asked for more input, but the task has reached its limit of "
            f"{tasks.MAX_TASK_BYTES:,} bytes. Start a new task in the same context.",
        )
    if outcome.state is TaskState.INPUT_REQUIRED:
        writer.set_status(outcome.state, outcome.message)
        if open_events:  # The caller has already sent the next message.
            writer.set_status(TaskState.SUBMITTED)
        return
    if open_events:
        outcome = _mention_unanswered(outcome, len(open_events))
        _cancel_events(session, open_events, SERVER_ACTOR, "a2a_task_ended")
    writer.set_status(outcome.state, outcome.message)


def _get_outcome(session: Session, event: Change) -> Outcome:
    if event.state is State.COMPLETED:
        return read_result(event.result)
    if event.state is State.CANCELLED:
        reason = timeline.load_cancel_reason(session, event.row.event_id) or event.reason
        return Outcome.with_text(TaskState.CANCELED, f"The request was cancelled: {reason}")
    if event.state is State.EXPIRED:
        text = f"The request expired before the agent handled it ({event.reason})."
        return Outcome.with_text(TaskState.FAILED, text)
    return describe_quarantine(session, event.row.event_id)


def describe_quarantine(session: Session, event_id: bytes) -> Outcome:
    """Return the outcome of a task whose event is in quarantine."""
    error = not_null(failures.load_last_failure(session, event_id).error)
    if error["quarantine_reason"] == "rejected":
        return Outcome.with_text(TaskState.REJECTED, error["message"])
    text = f"The request failed ({error['quarantine_reason']}): {error['message']}"
    return Outcome.with_text(TaskState.FAILED, text)


def _mention_unanswered(outcome: Outcome, count: int) -> Outcome:
    """Tell the caller, in the last status message, that some of its messages get no answer."""
    note = Part(
        text=f"The task ended before the agent had answered all its messages ({count} left). "
        "Send them again in a new task."
    )
    if outcome.message is None:
        return replace(outcome, message=AgentMessage(parts=[note]))
    parts = [*outcome.message.parts, note]
    return replace(outcome, message=outcome.message.model_copy(update={"parts": parts}))


def _close_events(session: Session, event_ids: Collection[bytes]) -> None:
    """Stop following events."""
    for event_id in sorted(event_ids):
        _CLOSE_EVENT.defer(session, {"event": event_id})


def _cancel_events(session: Session, event_ids: Collection[bytes], actor: str, reason: str) -> None:
    """Cancel the remaining events of a task that has ended."""
    _close_events(session, event_ids)
    for event_id in sorted(event_ids, reverse=True):
        with suppress(EventFinal):  # It has ended in this transaction too.
            withdraw(session, event_id, actor=actor, reason=reason)
