"""Store the longest acceptable wait, the progress of inboxes, refused publishes and dismissals."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0028"
down_revision = "0027"

ID = sa.BINARY(16)
INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")
CLIENTS, PRESENCE = "restante_principal", "restante_presence"
PROGRESS, SOURCE_COUNTS = "restante_inbox_progress", "restante_source_count"
RELEASED, FAILED = 1, 5
COMPLETED = 6


def _describe(name: str, *columns: str) -> sa.TableClause:
    return sa.table(name, *map(sa.column, columns))


events = _describe(
    "restante_agent_inbox", "event_id", "state", "attempts", "claimed_at", "claim_ended_by"
)
failures = _describe("restante_event_failure", "event_id", "failed_at")
history = _describe("restante_inbox_history", "recipient_id", "slot_at", "completed")
inboxes = _describe("restante_inbox", "recipient_id", "tenant_id")


def upgrade() -> None:
    op.add_column(CLIENTS, sa.Column("max_wait_seconds", sa.Integer))
    op.create_index(
        f"ix_{CLIENTS}_tenant_id_max_wait_seconds", CLIENTS, ["tenant_id", "max_wait_seconds"]
    )
    op.add_column(
        PRESENCE, sa.Column("refused_minutes", sa.SmallInteger, nullable=False, server_default="0")
    )
    op.create_index(f"ix_{PRESENCE}_refused_at", PRESENCE, ["refused_at"])
    op.add_column(SOURCE_COUNTS, sa.Column("dismissed_at", INSTANT))
    op.create_table(
        PROGRESS,
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("handled_at", INSTANT),
        sa.Column("missed_since", INSTANT),
        sa.Column("missed_at", INSTANT),
        sa.Column("expired_at", INSTANT),
        sa.Column("dismissed_at", INSTANT),
        mysql_engine="InnoDB",
        mysql_default_charset="utf8mb4",
        mysql_collate="utf8mb4_bin",
    )
    op.create_index(f"ix_{PROGRESS}_missed_at", PROGRESS, ["missed_at"])
    _copy_last_completions()
    _mark_failed_claims()


def _copy_last_completions() -> None:
    """Without these times, a working agent with an old backlog would seem to have stopped."""
    progress = _describe(PROGRESS, "recipient_id", "tenant_id", "handled_at")
    is_copied = sa.exists().where(progress.c.recipient_id == inboxes.c.recipient_id)
    last = (
        sa.select(*inboxes.c, sa.func.max(history.c.slot_at))
        .join_from(inboxes, history, history.c.recipient_id == inboxes.c.recipient_id)
        .where(history.c.completed > 0, ~is_copied)
        .group_by(*inboxes.c)
    )
    op.execute(progress.insert().from_select(list(progress.c), last))


def _mark_failed_claims() -> None:
    has_failed = sa.exists().where(
        failures.c.event_id == events.c.event_id, failures.c.failed_at >= events.c.claimed_at
    )
    released = events.update().where(events.c.claim_ended_by == RELEASED, events.c.attempts > 0)
    op.execute(released.where(events.c.state < COMPLETED, has_failed).values(claim_ended_by=FAILED))


def downgrade() -> None:
    failed = events.update().where(events.c.claim_ended_by == FAILED)
    op.execute(failed.values(claim_ended_by=RELEASED))
    op.drop_table(PROGRESS)
    op.drop_column(SOURCE_COUNTS, "dismissed_at")
    op.drop_index(f"ix_{PRESENCE}_refused_at", PRESENCE)
    op.drop_column(PRESENCE, "refused_minutes")
    op.drop_index(f"ix_{CLIENTS}_tenant_id_max_wait_seconds", CLIENTS)
    op.drop_column(CLIENTS, "max_wait_seconds")
