"""Delete expired rows: keys, tokens, claim records, notifications, samples and old history."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from functools import partial

from sqlalchemy.orm import Session

from restante.a2a import retention as a2a_retention
from restante.auth.oauth.refresh_tokens import prune_families
from restante.bulk import remaining
from restante.callbacks.registration.manage import prune_callbacks
from restante.coordination.assignments import PRUNE_BATCH_SIZE, prune_assignments
from restante.coordination.rooms import prune_rooms
from restante.inbox.events.kept_payloads import prune_kept_payloads
from restante.inbox.leasing.resume import report_overdue_quarantines
from restante.inbox.publishing import supersede
from restante.models import auth, callbacks, inbox, members
from restante.models.base import TABLE_PREFIX
from restante.models.bulk import BulkJob
from restante.models.coordination import AssignmentSticky, Room, RoomPost
from restante.models.database import CommitMark
from restante.models.notifications import SubscribeTicket
from restante.models.outboxes import OutboxReport
from restante.models.sources import SourceSecret
from restante.models.stats import InboxHistory, Sample, TenantHistory
from restante.notifications.registry import prune_nodes
from restante.notifications.tailer import NotificationPruner
from restante.operations.self_test import prune_self_tests
from restante.storage.batches import run_batch
from restante.storage.clock import CLOCK_TOLERANCE
from restante.storage.due import DueQuery
from restante.storage.mysql.commit_marks import MARK_RETENTION
from restante.storage.prune import BATCH_SIZE, prune
from restante.storage.sqlite_space import release_free_pages
from restante_server.jobs.base import Job, JobResult

EXPIRY_COLUMNS = (
    (inbox.IdempotencyKey.expires_at, timedelta(0)),
    (inbox.PublicationKey.expires_at, timedelta(0)),
    # A claim lasts at most one day. For another day, a retry learns that the claim has ended.
    (inbox.ClaimRecord.created_at, timedelta(days=2)),
    (auth.SignatureNonce.expires_at, timedelta(0)),
    # Expired and revoked keys can no longer be used.
    (auth.OAuthClient.expires_at, timedelta(0)),
    (auth.UsedAssertion.expires_at, timedelta(0)),
    # Without these rows, a database node with a slower clock would accept them again.
    (auth.RevokedToken.expires_at, CLOCK_TOLERANCE),
    (members.UsedChallenge.expires_at, CLOCK_TOLERANCE),
    (auth.ServerKey.verifies_until, timedelta(0)),
    (SubscribeTicket.expires_at, timedelta(0)),
    (members.OidcTransaction.expires_at, timedelta(0)),
    # For one week, a form from an expired session is saved for the member's next sign-in.
    (members.MemberSession.expires_at, timedelta(days=7)),
    (members.FormDraft.expires_at, timedelta(0)),
    # For one day, a late request learns that the code or link has expired or was already used.
    (auth.DeviceAuthorization.expires_at, timedelta(days=1)),
    (auth.AuthorizationCode.expires_at, timedelta(days=1)),
    (members.SignInLink.expires_at, timedelta(days=1)),
    (auth.RefreshToken.expires_at, timedelta(days=1)),
    (auth.FailedAttempt.window_started_at, timedelta(days=1)),
    # The alert for a growing backlog looks back the furthest, up to 20 minutes.
    (Sample.sampled_at, timedelta(hours=1)),
    (CommitMark.marked_at, MARK_RETENTION),
    (TenantHistory.expires_at, timedelta(0)),
    (InboxHistory.expires_at, timedelta(0)),
    (callbacks.CallbackSecret.signs_until, timedelta(0)),
    (callbacks.CallbackChallenge.sent_at, timedelta(days=1)),
    (callbacks.CallbackHost.challenged_at, timedelta(days=1)),
    (callbacks.CallbackResponse.expires_at, timedelta(0)),
    (SourceSecret.expires_at, timedelta(0)),
    # After this, the next assignment with the same key is routed from scratch.
    (AssignmentSticky.last_used_at, timedelta(days=90)),
)
"""Timestamp columns, each with how long after that time its row is deleted."""

EVENT_RETENTION_COLUMNS = (
    callbacks.CallbackAttempt.at,
    OutboxReport.reported_at,
    RoomPost.created_at,
)
"""Timestamp columns whose rows are kept for as long as events are."""

_WITH_DEPENDENT_ROWS = {
    Room.empty_since: prune_rooms,
    callbacks.Callback.removed_at: prune_callbacks,
}
"""Further such columns, each with a function that also takes care of the rows in other tables."""

_DUE = DueQuery(
    *(column for column, _ in EXPIRY_COLUMNS),
    *EVENT_RETENTION_COLUMNS,
    *_WITH_DEPENDENT_ROWS,
    BulkJob.finished_at,
    inbox.KeptPayload.expires_at,
    inbox.LeaseLapse.report_at,
)


def delete_expired_rows(job: Job, notifications: NotificationPruner) -> JobResult:
    """Delete one bounded batch from each table, shrink a SQLite file, and report old quarantines."""
    try:
        deleted = _delete_batches(job, notifications)
    finally:  # On a full disk, the deletions may fail until the file has shrunk.
        free_pages = release_free_pages(job.database)
    has_more = deleted["more"] or free_pages >= BATCH_SIZE
    return deleted | {"free_page": free_pages, "more": int(has_more)}


def _delete_batches(job: Job, notifications: NotificationPruner) -> dict[str, int]:
    retention = timedelta(seconds=job.database.context.limits.retention_seconds)
    ages = job.database.run(_DUE.load_ages)
    deleted: dict[str, int] = {}
    has_large_rows = False

    def run(work: Callable[[Session], int]) -> int:
        nonlocal has_large_rows
        count, was_cut = run_batch(job.database, work)
        has_large_rows |= was_cut
        return count

    for column, kept in (*EXPIRY_COLUMNS, *((c, retention) for c in EVENT_RETENTION_COLUMNS)):
        name = column.table.name.removeprefix(TABLE_PREFIX)
        deleted.setdefault(name, 0)
        if column in ages and ages[column] >= kept:
            deleted[name] += run(partial(prune, column=column, max_age=kept))
    has_expired = ages.get(inbox.KeptPayload.expires_at, timedelta.min) >= timedelta(0)
    deleted["kept_payload"] = run(prune_kept_payloads) if has_expired else 0
    deleted["supersede_key"] = run(partial(supersede.prune, limit=BATCH_SIZE))
    deleted["refresh_family"] = run(prune_families)
    assignments = deleted["assignment"] = run(prune_assignments)
    tasks = deleted["a2a_task"] = run(a2a_retention.prune_tasks)
    for column, prune_rows in _WITH_DEPENDENT_ROWS.items():
        is_due = column in ages and ages[column] >= retention
        name = column.table.name.removeprefix(TABLE_PREFIX)
        deleted[name] = run(prune_rows) if is_due else 0
    has_old_jobs = ages.get(BulkJob.finished_at, timedelta(0)) >= remaining.JOB_RETENTION
    deleted["bulk_job"] = run(remaining.prune_jobs) if has_old_jobs else 0
    deleted["notification"] = run(notifications.run)
    deleted["self_test"] = run(prune_self_tests)
    if ages.get(inbox.LeaseLapse.report_at, timedelta.min) >= timedelta(0):
        job.database.run(report_overdue_quarantines)
    deleted["node"] = run(prune_nodes)
    deleted["more"] = int(
        max(deleted.values()) >= BATCH_SIZE
        or has_large_rows
        or assignments >= PRUNE_BATCH_SIZE
        or deleted["bulk_job"] >= remaining.PRUNE_BATCH_SIZE
        or tasks >= a2a_retention.BATCH_SIZE
    )
    return deleted
