"""Find, lock and write tasks.

A task is a row with its current state, and a numbered list of entries. All events of a task share
one ordering key. A transaction must hold that key's lock to add a message or to end the task, so
only a claim can change the task meanwhile.

Lock order: the inbox, the ordering key, the events, then the task.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import asdict, dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any

import orjson
from sqlalchemy import bindparam, delete, insert, select, update
from sqlalchemy.orm import Session

from restante.a2a import models
from restante.a2a.agents import Channel
from restante.a2a.errors import TaskNotFound
from restante.context import PAGE_BYTES
from restante.ids import Prefix, PublicIdProperty, decode_id, encode_id, new_id
from restante.inbox.events.publication import hash_key
from restante.inbox.events.rows import select_by_event_id
from restante.inbox.state import ordering
from restante.models.a2a import A2AEntry, A2AMessage, A2ATask
from restante.models.inbox import InboxEvent
from restante.notifications.notify import notify_outcome
from restante.storage.clock import database_now
from restante.storage.statements import BulkInsert, CompiledStatement

MAX_MESSAGES = 100
"""The number of messages that a caller can send to one task."""
MAX_TASK_BYTES = PAGE_BYTES
"""The size of its messages and artifacts at which a task cannot continue."""
KEPT_RETRY_ENTRIES = 20
"""A status without a message is needed only by streams, so only the latest ones are kept."""


class EntryKind(StrEnum):
    """The content of an entry. A `MESSAGE` is from the caller, and a `STATUS` from the agent."""

    MESSAGE = "message"
    STATUS = "status"
    ARTIFACT = "artifact"


@dataclass(slots=True, kw_only=True)
class Task:
    """A row of `a2a_task`. The defaults are those of a new task that has no entries yet."""

    task_id: bytes
    tenant_id: bytes
    agent_id: bytes
    caller_id: bytes
    project_id: bytes
    context_id: bytes
    context_hash: bytes
    status_at: datetime
    state: str = models.TaskState.UNSPECIFIED
    status_number: int = 0
    last_number: int = 0
    message_count: int = 0
    stored_bytes: int = 0
    idle_since: datetime | None = None

    public_id = PublicIdProperty(Prefix.TASK, "task_id")

    @property
    def ordering_key_id(self) -> ordering.OrderingKeyId:
        """The id of the ordering key that the task's events share."""
        return self.agent_id, self.project_id, hash_key(self.public_id)

    @property
    def ids(self) -> dict[str, str]:
        """The fields with which a message or an update refers to this task."""
        return {"taskId": self.public_id, "contextId": self.context_id.decode()}

    @property
    def is_active(self) -> bool:
        """Whether the task waits for its agent."""
        return self.state in models.ACTIVE_STATES

    @property
    def is_terminal(self) -> bool:
        """Whether the task has ended. It then never changes again."""
        return self.state in models.TERMINAL_STATES


def get_task(session: Session, channel: Channel, public_id: str) -> Task:
    """Return one of the caller's tasks with the agent, without a lock. Raises TaskNotFound."""
    task_id = decode_id(Prefix.TASK, public_id) or bytes(16)
    row = session.execute(select(A2ATask.__table__).where(A2ATask.task_id == task_id)).first()
    if (
        row is None
        or (row.caller_id, row.agent_id) != (channel.caller.id, channel.agent_id)
        or row.project_id not in channel.project_ids
    ):
        raise TaskNotFound(public_id)
    return Task(**row._asdict())


def load_open_events(session: Session, task_ids: Collection[bytes]) -> dict[bytes, bytes]:
    """Return the task id of each event that these tasks still follow, by event id."""
    rows = session.execute(
        select(A2AMessage.event_id, A2AMessage.task_id).where(
            A2AMessage.task_id.in_(sorted(task_ids)), A2AMessage.is_open
        )
    )
    return {row.event_id: row.task_id for row in rows}


def lock_ordering_key(session: Session, task: Task) -> None:
    """Lock the ordering key of a task's events."""
    ordering.lock_keys(session, [task.ordering_key_id])


def lock_events(session: Session, event_ids: Collection[bytes]) -> None:
    """Lock events whose ordering keys are locked. Only a claim can be holding one of them."""
    if event_ids:
        query = select_by_event_id(InboxEvent.state).with_for_update()
        session.execute(query.where(InboxEvent.event_id.in_(sorted(event_ids)))).all()


def create_task(session: Session, task: Task) -> TaskWriter:
    """Insert a new task, and return a writer for its first entries."""
    session.execute(insert(A2ATask).values(**asdict(task)))
    return TaskWriter(session, task)


def lock_task(session: Session, task_id: bytes) -> TaskWriter:
    """Lock a task and return its writer. Raises TaskNotFound if the task has just been pruned."""
    row = _LOCK_TASK.first(session, {"task": task_id})
    if row is None:
        raise TaskNotFound(encode_id(Prefix.TASK, task_id))
    return TaskWriter(session, Task(**dict(zip(A2ATask.__table__.c.keys(), row, strict=True))))


class TaskWriter:
    """Adds entries to a locked task. Nothing is written until `save` is called."""

    def __init__(self, session: Session, task: Task) -> None:
        self.task = task
        self._session = session
        self._now = max(database_now(session), task.status_at)
        self._entries: list[tuple[Any, ...]] = []

    def add_message(self, message: models.CallerMessage) -> None:
        """Add a caller's message to the history."""
        self.task.message_count += 1
        self._add(EntryKind.MESSAGE, message.serialize() | self.task.ids)

    def add_artifact(self, artifact: models.Artifact) -> None:
        """Add an artifact. It replaces an earlier one with the same id."""
        artifact_id = artifact.artifact_id or encode_id(Prefix.ARTIFACT, new_id())
        body = artifact.serialize() | {"artifactId": artifact_id}
        self._add(EntryKind.ARTIFACT, body, artifact_hash=hash_key(artifact_id))

    def set_status(
        self, state: models.TaskState, message: models.AgentMessage | None = None
    ) -> None:
        """Change the task's status. Its message also becomes part of the history."""
        task, body = self.task, None
        if message is not None:
            message_id = message.message_id or encode_id(Prefix.MESSAGE, new_id())
            body = message.serialize() | {"messageId": message_id, "role": message.role} | task.ids
        self._add(EntryKind.STATUS, body, state=state.value)
        task.state, task.status_at, task.status_number = state.value, self._now, task.last_number
        task.idle_since = None if task.is_active else self._now

    def save(self) -> None:
        """Write the new entries, and wake the requests and streams that follow the task."""
        if not self._entries:
            return
        task = self.task
        _INSERT_ENTRIES.defer(self._session, self._entries)
        values = {name: getattr(task, name) for name in _CHANGING_COLUMNS}
        _UPDATE_TASK.defer(self._session, values | {"task": task.task_id})
        # An agent can claim and release an event any number of times.
        if task.state == models.TaskState.SUBMITTED and task.status_number > KEPT_RETRY_ENTRIES:
            self._session.execute(
                delete(A2AEntry).where(
                    A2AEntry.task_id == task.task_id,
                    A2AEntry.number <= task.status_number - KEPT_RETRY_ENTRIES,
                    A2AEntry.body.is_(None),
                )
            )
        self._entries = []
        notify_outcome(self._session, task.task_id)

    def _add(
        self,
        kind: EntryKind,
        content: dict[str, Any] | None,
        *,
        state: str | None = None,
        artifact_hash: bytes | None = None,
    ) -> None:
        body = None if content is None else orjson.dumps(content)
        self.task.last_number += 1
        self.task.stored_bytes += len(body or b"")
        key = self.task.task_id, self.task.last_number
        self._entries.append((*key, kind.value, self._now, state, artifact_hash, body))


_CHANGING_COLUMNS = (
    "state",
    "status_at",
    "status_number",
    "last_number",
    "message_count",
    "stored_bytes",
    "idle_since",
)
_IS_TASK = A2ATask.task_id == bindparam("task")
_LOCK_TASK = CompiledStatement(select(A2ATask.__table__).where(_IS_TASK).with_for_update())
_UPDATE_TASK = CompiledStatement(
    update(A2ATask).where(_IS_TASK).values({name: bindparam(name) for name in _CHANGING_COLUMNS})
)
_INSERT_ENTRIES = BulkInsert(
    A2AEntry, "task_id", "number", "kind", "created_at", "state", "artifact_hash", "body"
)
