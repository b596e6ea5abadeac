"""Record lapsed leases, so that a worker can resume its claim."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0004"
down_revision = "0003"

ID = sa.BINARY(16)
INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")
TABLE = "restante_lease_lapse"


def upgrade() -> None:
    resumable = sa.Column("resumable", sa.Boolean, nullable=False, server_default="0")
    op.add_column("restante_agent_inbox", resumable)
    op.create_table(
        TABLE,
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("generation", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("recipient_id", ID, nullable=False),
        sa.Column("claim_ref", ID, nullable=False),
        sa.Column("expired_at", INSTANT, nullable=False),
        sa.Column("recorded_at", INSTANT, nullable=False),
        sa.Column("report_at", INSTANT, nullable=True),
        mysql_engine="InnoDB",
        mysql_default_charset="utf8mb4",
        mysql_collate="utf8mb4_bin",
    )
    op.create_index(f"ix_{TABLE}_recipient_id_claim_ref", TABLE, ["recipient_id", "claim_ref"])
    op.create_index(f"ix_{TABLE}_report_at", TABLE, ["report_at"])


def downgrade() -> None:
    op.drop_table(TABLE)
    op.drop_column("restante_agent_inbox", "resumable")
