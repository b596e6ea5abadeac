"""Delete old tasks, with the ordering key that each of them has in its agent's inbox."""

from __future__ import annotations

from datetime import timedelta

from sqlalchemy import delete, select
from sqlalchemy.orm import Session

from restante.a2a.tasks import Task
from restante.context import context
from restante.inbox import ordering
from restante.inbox.rows import select_by_event_id
from restante.storage.clock import database_now
from restante.storage.tables.a2a import a2a_entry, a2a_message, a2a_task
from restante.storage.tables.inbox import agent_inbox

BATCH_SIZE = 100
ARCHIVE_MARGIN = timedelta(days=1)
"""How long a task outlives the retention period, so that its events are archived before it goes."""


def prune_tasks(session: Session) -> int:
    """Delete a batch of tasks that ended or asked for input before the retention period.

    A task that waits for its agent is kept. It fails when retention expires its event.

    Returns:
        The number of deleted tasks.
    """
    connection = session.connection()
    cutoff = database_now(session) - timedelta(seconds=context(session).limits.retention_seconds)
    found = connection.execute(
        select(a2a_task)
        .where(a2a_task.c.idle_since < cutoff - ARCHIVE_MARGIN)
        .order_by(a2a_task.c.idle_since)
        .limit(BATCH_SIZE)
        .with_for_update(skip_locked=True)
    )
    tasks = [Task(**row._asdict()) for row in found]
    for task in tasks:
        _delete_ordering_key(session, task)
        # With a list of ids, the database may scan a small table and wait for other tasks' rows.
        for table in (a2a_message, a2a_entry, a2a_task):
            connection.execute(delete(table).where(table.c.task_id == task.task_id))
    return len(tasks)


def _delete_ordering_key(session: Session, task: Task) -> None:
    """Delete a locked task's ordering key, unless an event in the inbox may still have it."""
    # A key comes before its task in the lock order, so this must not wait.
    keys = ordering.lock_keys(session, [task.ordering_key_id], skip_locked=True)
    key = keys.get(task.ordering_key_id)
    if key is None or key.ordering_sequence != task.message_count:  # Others have used the key.
        return
    connection = session.connection()
    event_ids = select(a2a_message.c.event_id).where(a2a_message.c.task_id == task.task_id)
    in_inbox = select_by_event_id(agent_inbox.c.state).where(
        agent_inbox.c.event_id.in_(connection.scalars(event_ids).all())
    )
    if connection.execute(in_inbox).first() is None:
        ordering.delete_key(session, key)
