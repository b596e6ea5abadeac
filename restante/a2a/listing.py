"""List a caller's tasks with one agent, the latest status first."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import astuple, dataclass
from datetime import datetime

from sqlalchemy import ColumnElement, func, select
from sqlalchemy.orm import Session

from restante.a2a.agents import Channel
from restante.a2a.errors import InvalidParams
from restante.a2a.models import TaskState
from restante.a2a.tasks import Task
from restante.errors import PageTokenInvalid
from restante.inbox.events.page_size import fit_page
from restante.inbox.events.publication import hash_key
from restante.inbox.state.timers import run_due
from restante.models.a2a import A2ATask
from restante.storage import pagination
from restante.storage.keyset import is_after


@dataclass(frozen=True, slots=True)
class TaskFilter:
    """The conditions of a list. `since` is the earliest time of a task's status, in naive UTC."""

    context_id: str = ""
    state: TaskState = TaskState.UNSPECIFIED
    since: datetime | None = None


@dataclass(frozen=True, slots=True)
class TaskPage:
    """A page of tasks. `total` is the number of matching tasks on all pages."""

    tasks: Sequence[Task]
    next_page_token: str | None
    total: int


def list_tasks(
    session: Session, channel: Channel, task_filter: TaskFilter, *, limit: int, token: str | None
) -> TaskPage:
    """Return up to `limit` tasks. A page also ends when its tasks hold `PAGE_BYTES`.

    Raises:
        InvalidParams: The token is not from a list with the same caller, agent and filter.
    """
    filters = map(repr, astuple(task_filter))
    list_key = ("a2a tasks", channel.caller.public_id, channel.agent_id.hex(), *filters)
    try:
        after = pagination.decode(session, list_key, token)
    except PageTokenInvalid:
        raise InvalidParams(
            "The pageToken is invalid. Send the nextPageToken of the previous page, with the same "
            "filters."
        ) from None
    run_due(session, channel.agent_id, nowait=True)
    conditions = _build_conditions(channel, task_filter)
    status_at, task_id = A2ATask.status_at, A2ATask.task_id
    query = select(A2ATask.__table__).where(*conditions).order_by(status_at.desc(), task_id.desc())
    if after is not None:
        previous = datetime.fromisoformat(after[0]), bytes.fromhex(after[1])
        query = query.where(is_after((status_at, task_id), previous, descending=True))
    tasks = [Task(**row._asdict()) for row in session.execute(query.limit(limit + 1))]
    fitting = fit_page(tasks[:limit], lambda task: task.stored_bytes)
    page, next_token = pagination.paginate(
        session, list_key, tasks, len(fitting), lambda task: [task.status_at, task.task_id]
    )
    count = select(func.count()).select_from(A2ATask).where(*conditions)
    return TaskPage(page, next_token, session.execute(count).scalar_one())


def _build_conditions(channel: Channel, task_filter: TaskFilter) -> list[ColumnElement[bool]]:
    conditions = [
        A2ATask.caller_id == channel.caller.id,
        A2ATask.agent_id == channel.agent_id,
        A2ATask.project_id.in_(channel.project_ids),
    ]
    if task_filter.context_id:
        conditions.append(A2ATask.context_hash == hash_key(task_filter.context_id))
    if task_filter.state is not TaskState.UNSPECIFIED:
        conditions.append(A2ATask.state == task_filter.state.value)
    if task_filter.since is not None:
        conditions.append(A2ATask.status_at >= task_filter.since)
    return conditions
