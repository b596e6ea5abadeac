"""Store what the alerts need: when a wait began, when a refusal ended, and how many events expired."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0025"
down_revision = "0024"

INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")
REFUSALS, INBOX_HISTORY = "restante_agent_refusal", "restante_inbox_history"
HISTORIES = (INBOX_HISTORY, "restante_tenant_history")
INDEX = f"ix_{INBOX_HISTORY}_span_seconds_expired"
events = sa.table("restante_agent_inbox", sa.column("not_before"), sa.column("waiting_since"))


def upgrade() -> None:
    op.add_column(events.name, sa.Column("waiting_since", INSTANT))
    delayed = events.update().where(events.c.not_before.is_not(None))
    op.execute(delayed.values(waiting_since=events.c.not_before))
    op.add_column(REFUSALS, sa.Column("ended_at", INSTANT))
    for table in HISTORIES:
        op.add_column(
            table, sa.Column("expired", sa.BigInteger, nullable=False, server_default="0")
        )
    op.create_index(INDEX, INBOX_HISTORY, ["span_seconds", "expired"])


def downgrade() -> None:
    op.drop_index(INDEX, INBOX_HISTORY)
    for table in HISTORIES:
        op.drop_column(table, "expired")
    op.drop_column(REFUSALS, "ended_at")
    op.drop_column(events.name, "waiting_since")
