"""Delete expired rows: keys, tokens, claim records, notifications, samples and old history."""

from __future__ import annotations

from datetime import timedelta
from functools import partial

from restante.a2a import retention as a2a_retention
from restante.auth.oauth.refresh_tokens import prune_families
from restante.coordination.assignments import PRUNE_BATCH_SIZE, prune_assignments
from restante.coordination.rooms import prune_rooms
from restante.inbox.leasing.resume import report_overdue_quarantines
from restante.inbox.publishing import supersede
from restante.notifications.registry import prune_nodes
from restante.notifications.tailer import NotificationPruner
from restante.operations.self_test import prune_self_tests
from restante.quarantine import remaining
from restante.storage.due import DueQuery
from restante.storage.mysql.commit_marks import MARK_RETENTION
from restante.storage.prune import BATCH_SIZE, prune
from restante.storage.tables import accounts as accounts_tables
from restante.storage.tables import auth as auth_tables
from restante.storage.tables import inbox as inbox_tables
from restante.storage.tables import webhooks as webhooks_tables
from restante.storage.tables.coordination import assignment_sticky, room, room_post
from restante.storage.tables.notifications import subscribe_ticket
from restante.storage.tables.quarantine import triage_job
from restante.storage.tables.sources import source_secret
from restante.storage.tables.stats import commit_mark, inbox_history, sample, tenant_history
from restante.storage.types import TABLE_PREFIX
from restante.webhooks.registration import prune_callbacks
from restante_server.jobs.base import Job, JobResult

EXPIRY_COLUMNS = (
    (inbox_tables.idempotency_key.c.expires_at, timedelta(0)),
    (inbox_tables.publication_key.c.expires_at, timedelta(0)),
    (inbox_tables.kept_payload.c.expires_at, timedelta(0)),
    # A claim lasts at most one day. For another day, a retry learns that the claim has ended.
    (inbox_tables.claim_record.c.created_at, timedelta(days=2)),
    (auth_tables.signature_nonce.c.expires_at, timedelta(0)),
    # Expired and revoked keys can no longer be used.
    (auth_tables.signing_key.c.expires_at, timedelta(days=1)),
    (auth_tables.signing_key.c.revoked_at, timedelta(days=1)),
    (auth_tables.oauth_client.c.expires_at, timedelta(0)),
    (auth_tables.used_assertion.c.expires_at, timedelta(0)),
    (auth_tables.revoked_token.c.expires_at, timedelta(0)),
    (accounts_tables.server_key.c.verifies_until, timedelta(0)),
    (subscribe_ticket.c.expires_at, timedelta(0)),
    (accounts_tables.oidc_transaction.c.expires_at, timedelta(0)),
    (accounts_tables.used_challenge.c.expires_at, timedelta(0)),
    # For one day, a form from an expired session is saved for the operator's next sign-in.
    (accounts_tables.operator_session.c.expires_at, timedelta(days=1)),
    (accounts_tables.form_draft.c.expires_at, timedelta(0)),
    # For one day, a late request learns that the code or link has expired or was already used.
    (auth_tables.device_authorization.c.expires_at, timedelta(days=1)),
    (auth_tables.authorization_code.c.expires_at, timedelta(days=1)),
    (accounts_tables.sign_in_link.c.expires_at, timedelta(days=1)),
    (auth_tables.refresh_token.c.expires_at, timedelta(days=1)),
    (accounts_tables.failed_attempt.c.window_started_at, timedelta(days=1)),
    # The alert for a growing backlog looks back the furthest, up to 20 minutes.
    (sample.c.sampled_at, timedelta(hours=1)),
    (commit_mark.c.marked_at, MARK_RETENTION),
    (tenant_history.c.expires_at, timedelta(0)),
    (inbox_history.c.expires_at, timedelta(0)),
    (webhooks_tables.callback_secret.c.signs_until, timedelta(0)),
    (webhooks_tables.callback_challenge.c.sent_at, timedelta(days=1)),
    (webhooks_tables.callback_host.c.challenged_at, timedelta(days=1)),
    (webhooks_tables.callback_response.c.expires_at, timedelta(0)),
    (source_secret.c.expires_at, timedelta(0)),
    # After this, the next assignment with the same key is routed from scratch.
    (assignment_sticky.c.last_used_at, timedelta(days=90)),
)
"""Timestamp columns, each with how long after that time its row is deleted."""

EVENT_RETENTION_COLUMNS = (webhooks_tables.callback_attempt.c.at, room_post.c.created_at)
"""Timestamp columns whose rows are kept for as long as events are."""

_WITH_DEPENDENT_ROWS = {
    room.c.empty_since: prune_rooms,
    webhooks_tables.callback.c.removed_at: prune_callbacks,
}
"""Further such columns, each with a function that also takes care of the rows in other tables."""

_DUE = DueQuery(
    *(column for column, _ in EXPIRY_COLUMNS),
    *EVENT_RETENTION_COLUMNS,
    *_WITH_DEPENDENT_ROWS,
    triage_job.c.finished_at,
    inbox_tables.lease_lapse.c.report_at,
)


def delete_expired_rows(job: Job, notifications: NotificationPruner) -> JobResult:
    """Delete one bounded batch from each table, and report the quarantines that have lasted."""
    retention = timedelta(seconds=job.database.context.limits.retention_seconds)
    ages = job.database.run(_DUE.load_ages)
    deleted: dict[str, int] = {}
    for column, kept in (*EXPIRY_COLUMNS, *((c, retention) for c in EVENT_RETENTION_COLUMNS)):
        name = column.table.name.removeprefix(TABLE_PREFIX)
        deleted.setdefault(name, 0)
        if column in ages and ages[column] >= kept:
            deleted[name] += job.database.run(partial(prune, column=column, max_age=kept))
    deleted["supersede_key"] = job.database.run(partial(supersede.prune, limit=BATCH_SIZE))
    deleted["refresh_family"] = job.database.run(prune_families)
    assignments = deleted["assignment"] = job.database.run(prune_assignments)
    tasks = deleted["a2a_task"] = job.database.run(a2a_retention.prune_tasks)
    for column, prune_rows in _WITH_DEPENDENT_ROWS.items():
        is_due = column in ages and ages[column] >= retention
        name = column.table.name.removeprefix(TABLE_PREFIX)
        deleted[name] = job.database.run(prune_rows) if is_due else 0
    has_old_jobs = ages.get(triage_job.c.finished_at, timedelta(0)) >= remaining.JOB_RETENTION
    deleted["triage_job"] = job.database.run(remaining.prune_jobs) if has_old_jobs else 0
    deleted["notification"] = job.database.run(notifications.run)
    deleted["self_test"] = job.database.run(prune_self_tests)
    if ages.get(inbox_tables.lease_lapse.c.report_at, timedelta.min) >= timedelta(0):
        job.database.run(report_overdue_quarantines)
    deleted["node"] = job.database.run(prune_nodes)
    deleted["more"] = int(
        max(deleted.values()) >= BATCH_SIZE
        or assignments >= PRUNE_BATCH_SIZE
        or deleted["triage_job"] >= remaining.PRUNE_BATCH_SIZE
        or tasks >= a2a_retention.BATCH_SIZE
    )
    return deleted
