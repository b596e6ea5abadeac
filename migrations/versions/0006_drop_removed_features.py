"""Drop the tables and columns of removed features. Stop all servers before this migration."""

from __future__ import annotations

from alembic import op

revision = "0006"
down_revision = "0005"

# Each entry is a table without its prefix, followed by columns.
INDEXES = [
    ("presence", "tenant_id", "last_seen_at", "recipient_id"),
    ("credential", "expires_at"),
    ("ordering_key", "recipient_id", "idle_since"),
]
COLUMNS = [
    ("credential", "parent_id", "expires_at"),
    ("tenant", "quota_limits", "quota_usage", "quota_bounds", "claims_stopped"),
    ("triage_job", "merge_patch", "unpatched", "canary_until"),
    ("ordering_key", "idle_since", "idle_sequence"),
    ("archived_event", "read_at"),
    ("project", "unread_after_seconds", "unread_escalate_to"),
]
TABLES = [
    "inbox_depth",
    "read_mark",
    "scope_template",
    "unread_escalation",
    "unread_mark",
]


def stop_patch_jobs() -> None:
    """Stop the jobs that apply a merge patch. Without their items, nobody can continue them."""
    op.execute(
        "DELETE FROM restante_triage_item WHERE job_id IN "
        "(SELECT job_id FROM restante_triage_job WHERE action = 'patch')"
    )
    op.execute(
        "UPDATE restante_triage_job SET state = 'cancelled', finished_at = CURRENT_TIMESTAMP, "
        "due_at = NULL WHERE action = 'patch' AND state = 'running'"
    )
    op.execute(
        "UPDATE restante_triage_job SET action = 'amend', needs_attention = 0 WHERE action = 'patch'"
    )


def upgrade() -> None:
    # Without their parent and their expiry, these credentials would count as valid forever.
    op.execute("DELETE FROM restante_credential WHERE kind = 'a2a_push'")
    op.execute("DELETE FROM restante_source_count WHERE outcome = 'over_quota'")
    stop_patch_jobs()
    for table, *columns in INDEXES:
        op.drop_index(f"ix_restante_{table}_{'_'.join(columns)}", f"restante_{table}")
    for table, *columns in COLUMNS:
        for column in columns:
            op.drop_column(f"restante_{table}", column)
    for table in TABLES:
        op.drop_table(f"restante_{table}")


def downgrade() -> None:
    raise RuntimeError("Migration 0006 deleted data and cannot be undone. Restore a backup.")
