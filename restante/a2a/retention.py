"""Delete old tasks."""

from __future__ import annotations

from datetime import timedelta

from sqlalchemy import delete, select
from sqlalchemy.orm import Session

from restante.models.a2a import A2AEntry, A2AMessage, A2ATask
from restante.storage.batches import fit_ids
from restante.storage.prune import retention_cutoff
from restante.storage.tenant_status import not_suspended

BATCH_SIZE = 100
ARCHIVE_MARGIN = timedelta(days=1)
"""How long a task outlives the retention period, so that its events are archived before it goes."""


def prune_tasks(session: Session) -> int:
    """Delete a batch of tasks that ended or asked for input before the retention period.

    A task that waits for its agent is kept. It fails when retention expires its event.

    Returns:
        The number of deleted tasks.
    """
    cutoff = retention_cutoff(session)
    oldest = session.scalars(
        select(A2ATask.task_id)
        .where(A2ATask.idle_since < cutoff - ARCHIVE_MARGIN, not_suspended(A2ATask))
        .order_by(A2ATask.idle_since)
        .limit(BATCH_SIZE)
        .with_for_update(skip_locked=True)
    ).all()
    task_ids = fit_ids(session, oldest, A2AEntry.task_id, A2ATask.task_id)
    for task_id in task_ids:
        # With a list of ids, the database may scan a small table and wait for other tasks' rows.
        for model in (A2AMessage, A2AEntry, A2ATask):
            session.execute(delete(model).where(model.task_id == task_id))
    return len(task_ids)
