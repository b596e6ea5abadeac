"""Archive the oldest events of each inbox, prune the archive, and delete old memory tombstones."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from sqlalchemy.exc import SQLAlchemyError

from restante.coordination.memory_changes import (
    advance_oldest_revision,
    agents_with_old_tombstones,
    delete_tombstones,
)
from restante.errors import RestanteError
from restante.inbox.events.archive_pruning import BATCH_SIZE, prune_archive
from restante.inbox.state import retention
from restante.storage.batches import run_batch
from restante_server.jobs.base import Job, JobResult, log_failure

INBOXES_PER_PASS = 50
"""The number of inboxes that one pass examines."""
MAX_BATCHES_PER_INBOX = 20
"""The maximum number of batches per inbox and pass, so that other inboxes are not starved."""
MAX_PRUNED_PER_PASS = MAX_BATCHES_PER_INBOX * BATCH_SIZE


def apply_retention(job: Job) -> JobResult:
    """Apply retention to the next inboxes, in a cycle through all of them.

    An inbox's oldest valid cursor is committed before the events below it are removed, so a reader
    gets an error instead of silently missing events. The job pauses only when nothing is left.
    """
    after = job.cursor
    recipients = job.database.run(
        partial(retention.list_used_inboxes, after=after, limit=INBOXES_PER_PASS)
    )
    archived = failed = 0
    has_backlog = False
    # Archiving takes two transactions per inbox, so skip inboxes with nothing to archive.
    due = job.database.run(lambda session: retention.inboxes_due_for_retention(session, recipients))
    for recipient_id in due:
        try:
            moved, is_finished = _archive_inbox(job, recipient_id)
            archived += moved
            has_backlog |= not is_finished
        except (RestanteError, SQLAlchemyError) as error:
            failed += 1
            message = "Could not apply retention to an inbox."
            log_failure(message, "retention_failed", error, recipient=recipient_id.hex())
    pruned = _prune_archive(job, recipients)
    is_last_page = len(recipients) < INBOXES_PER_PASS
    scheduled, was_cut = (
        run_batch(job.database, retention.prune_scheduled) if is_last_page else (0, False)
    )
    deleted_tombstones = _delete_tombstones(job) if is_last_page else 0
    has_backlog |= pruned >= MAX_PRUNED_PER_PASS or scheduled >= retention.BATCH_SIZE or was_cut
    has_backlog |= deleted_tombstones >= INBOXES_PER_PASS
    if not has_backlog:
        job.cursor = b"" if is_last_page else recipients[-1]
    return {
        "inboxes": len(recipients),
        "archived": archived,
        "pruned": pruned,
        "scheduled": scheduled,
        "tombstones": deleted_tombstones,
        "failed": failed,
        "more": int(has_backlog or not is_last_page),
    }


def _prune_archive(job: Job, recipients: Sequence[bytes]) -> int:
    total = 0
    while recipients and total < MAX_PRUNED_PER_PASS:
        deleted = job.database.run(partial(prune_archive, recipient_ids=recipients))
        total += deleted
        if not deleted:  # Large events make a batch smaller.
            break
    return total


def _delete_tombstones(job: Job) -> int:
    """Delete the old tombstones of some agents, after committing their oldest valid cursor."""
    agents = job.database.run(lambda s: agents_with_old_tombstones(s, limit=INBOXES_PER_PASS))
    deleted_tombstones = 0
    for agent_id in agents:
        job.database.run(partial(advance_oldest_revision, agent_id=agent_id))
        deleted_tombstones += job.database.run(partial(delete_tombstones, agent_id=agent_id))
    return deleted_tombstones


def _archive_inbox(job: Job, recipient_id: bytes) -> tuple[int, bool]:
    """Return the number of archived events, and whether none is left to archive."""
    archived = 0
    for _ in range(MAX_BATCHES_PER_INBOX):
        oldest_cursor = job.database.run(
            lambda session: retention.advance_oldest_cursor(session, recipient_id)
        )
        moved = job.database.run(lambda session: retention.archive(session, recipient_id))
        archived += moved
        if oldest_cursor is None and not moved:
            return archived, True
    return archived, False
