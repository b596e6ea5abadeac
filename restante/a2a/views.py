"""Read a task as A2A's JSON: as a whole, or as the updates that a stream sends."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import orjson
from sqlalchemy import ColumnElement, func, select, tuple_
from sqlalchemy.orm import Session

from restante.a2a.agents import Channel
from restante.a2a.models import TaskState
from restante.a2a.tasks import EntryKind, Task, get_task, load_open_events
from restante.inbox.events.answered_by import build_answered_by
from restante.inbox.events.rows import select_by_event_id
from restante.inbox.state.awaited_events import LOCKED_TIMER_SECONDS
from restante.inbox.state.timers import run_due
from restante.models.a2a import A2AEntry, A2AMessage
from restante.models.inbox import InboxEvent
from restante.models.questions import Answer
from restante.storage.clock import database_now, format_timestamp

Json = dict[str, Any]


def read_task(session: Session, channel: Channel, public_id: str) -> tuple[Task, float | None]:
    """Return a task after running its due timers, so that it is current without maintenance.

    Returns:
        The task, and the seconds until its next timer, or None if it has none.

    Raises:
        TaskNotFound: The caller has no such task with this agent.
    """
    task = get_task(session, channel, public_id)
    if not task.is_active:
        return task, None
    event_ids = sorted(load_open_events(session, [task.task_id]))
    query = select_by_event_id(func.min(InboxEvent.due_at))
    due_at = session.scalar(query.where(InboxEvent.event_id.in_(event_ids)))
    if due_at is None:
        return task, None
    if (seconds := (due_at - database_now(session)).total_seconds()) > 0:
        return task, seconds
    run_due(session, channel.agent_id, nowait=True)
    return get_task(session, channel, public_id), LOCKED_TIMER_SECONDS


def serialize_task(session: Session, task: Task, history_length: int | None = None) -> Json:
    """Return one task with its artifacts. See `serialize_tasks`."""
    return serialize_tasks(session, [task], history_length, include_artifacts=True)[0]


def serialize_tasks(
    session: Session, tasks: Sequence[Task], history_length: int | None, *, include_artifacts: bool
) -> list[Json]:
    """Return tasks as they were when their rows were read.

    `history_length` is the number of latest messages to include. None includes all of them.
    """
    if not tasks:
        return []
    is_history = A2AEntry.kind != EntryKind.ARTIFACT.value
    wanted: ColumnElement[bool] = tuple_(A2AEntry.task_id, A2AEntry.number).in_(
        [(task.task_id, task.status_number) for task in tasks]
    )
    if history_length != 0:
        wanted |= is_history
    if include_artifacts:
        wanted |= ~is_history
    entries: dict[bytes, list[Any]] = {task.task_id: [] for task in tasks}
    for entry in session.execute(
        select(A2AEntry.__table__)
        .where(A2AEntry.task_id.in_(sorted(entries)), A2AEntry.body.is_not(None), wanted)
        .order_by(A2AEntry.task_id, A2AEntry.number)
    ):
        entries[entry.task_id].append(entry)
    metadata = _load_metadata(session, tasks)
    return [
        _build_task(task, entries[task.task_id], history_length) | metadata.get(task.task_id, {})
        for task in tasks
    ]


def list_updates(session: Session, task: Task, after_number: int) -> list[Json]:
    """Return a stream's responses for the entries after `after_number`, up to the task's last."""
    if task.last_number <= after_number:
        return []
    entries = session.execute(
        select(A2AEntry.__table__)
        .where(
            A2AEntry.task_id == task.task_id,
            A2AEntry.number.between(after_number + 1, task.last_number),
            A2AEntry.kind != EntryKind.MESSAGE.value,
        )
        .order_by(A2AEntry.number)
    )
    updates = [_build_update(task, entry) for entry in entries]
    if metadata := _load_metadata(session, [task]).get(task.task_id):
        updates[-1]["statusUpdate"] |= metadata
    return updates


def _load_metadata(session: Session, tasks: Sequence[Task]) -> dict[bytes, Json]:
    """Return the `metadata` field of the tasks that a person has completed, by task id.

    An agent's result cannot set this field, so it proves who answered.
    """
    completed = [task.task_id for task in tasks if task.state == TaskState.COMPLETED]
    if not completed:
        return {}
    rows = session.execute(
        select(A2AMessage.task_id, Answer.member_id, Answer.email)
        .outerjoin(Answer, Answer.event_id == A2AMessage.event_id)
        .where(A2AMessage.task_id.in_(completed))
    )
    return {
        row.task_id: {"metadata": {"answered_by": build_answered_by(row.member_id, row.email)}}
        for row in rows
        if row.member_id is not None
    }


def _build_task(task: Task, entries: Sequence[Any], history_length: int | None) -> Json:
    status = {"state": task.state, "timestamp": format_timestamp(task.status_at)}
    fields: Json = {"id": task.public_id, "contextId": task.context_id.decode(), "status": status}
    history, artifacts = [], {}
    for entry in entries:
        if entry.number > task.last_number:
            break
        if entry.kind == EntryKind.ARTIFACT:
            artifacts[entry.artifact_hash] = orjson.Fragment(entry.body)
        else:
            history.append(orjson.Fragment(entry.body))
        if entry.number == task.status_number:
            fields["status"]["message"] = history[-1]
    if artifacts:
        fields["artifacts"] = list(artifacts.values())
    if history_length != 0:
        fields["history"] = history[-(history_length or 0) :]
    return fields


def _build_update(task: Task, entry: Any) -> Json:
    if entry.kind == EntryKind.ARTIFACT:
        artifact = orjson.Fragment(entry.body)
        return {"artifactUpdate": {**task.ids, "artifact": artifact, "lastChunk": True}}
    status = {"state": entry.state, "timestamp": format_timestamp(entry.created_at)}
    if entry.body is not None:
        status["message"] = orjson.Fragment(entry.body)
    return {"statusUpdate": {**task.ids, "status": status}}
