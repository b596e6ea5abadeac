"""Record which events a callback has failed to deliver, to tell a bad event from an outage."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0017"
down_revision = "0016"

ID = sa.BINARY(16)
INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")
CALLBACKS = "restante_callback"
FAILURES = "restante_callback_failure"
POSITIONS = ("accepted_position", "failed_position")


def upgrade() -> None:
    op.add_column(CALLBACKS, sa.Column("retry_at", INSTANT, nullable=True))
    for name in POSITIONS:
        op.add_column(CALLBACKS, sa.Column(name, sa.BigInteger, nullable=False, server_default="0"))
    op.create_table(
        FAILURES,
        sa.Column("callback_id", ID, primary_key=True),
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("first_position", sa.BigInteger, nullable=False),
        sa.Column("failures", sa.Integer, nullable=False),
        sa.Column("retry_at", INSTANT, nullable=False),
        sa.Column("stops_endpoint", sa.Boolean, nullable=False),
        mysql_engine="InnoDB",
        mysql_default_charset="utf8mb4",
        mysql_collate="utf8mb4_bin",
    )
    op.create_index(f"ix_{FAILURES}_retry_at", FAILURES, ["retry_at"])


def downgrade() -> None:
    op.drop_table(FAILURES)
    for name in ("retry_at", *POSITIONS):
        op.drop_column(CALLBACKS, name)
