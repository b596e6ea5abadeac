"""Replace the records of a callback's failed events with a limit on its open requests."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0021"
down_revision = "0020"

ID = sa.BINARY(16)
INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")
CALLBACKS = "restante_callback"
ATTEMPTS = "restante_callback_attempt"
FAILURES = "restante_callback_failure"
DROPPED = (
    ("accepted_position", sa.BigInteger, "0"),
    ("failed_position", sa.BigInteger, "0"),
    ("rejections", sa.Integer, "0"),
    ("concurrency", sa.Integer, "1"),
)


def upgrade() -> None:
    op.add_column(CALLBACKS, sa.Column("reduced_limit", sa.Float(53), nullable=True))
    op.add_column(CALLBACKS, sa.Column("timed_out_at", INSTANT, nullable=True))
    op.add_column(ATTEMPTS, sa.Column("error_generation", sa.BigInteger, nullable=True))
    op.drop_table(FAILURES)
    with op.batch_alter_table(CALLBACKS) as table:
        for name, _, _ in DROPPED:
            table.drop_column(name)


def downgrade() -> None:
    for name, kind, default in DROPPED:
        op.add_column(CALLBACKS, sa.Column(name, kind, nullable=False, server_default=default))
    op.create_table(
        FAILURES,
        sa.Column("callback_id", ID, primary_key=True),
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("first_position", sa.BigInteger, nullable=False),
        sa.Column("failures", sa.Integer, nullable=False),
        sa.Column("retry_at", INSTANT, nullable=False),
        sa.Column("stops_endpoint", sa.Boolean, nullable=False),
        sa.Column("was_unanswered", sa.Boolean, nullable=False, server_default="0"),
        mysql_engine="InnoDB",
        mysql_default_charset="utf8mb4",
        mysql_collate="utf8mb4_bin",
    )
    op.create_index(f"ix_{FAILURES}_retry_at", FAILURES, ["retry_at"])
    op.drop_column(ATTEMPTS, "error_generation")
    op.drop_column(CALLBACKS, "timed_out_at")
    op.drop_column(CALLBACKS, "reduced_limit")
