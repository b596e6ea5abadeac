"""Add a callback's timeout, the headers for its gateway, and details of its failures."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0018"
down_revision = "0017"

BLOB = sa.LargeBinary().with_variant(mysql.MEDIUMBLOB(), "mysql", "mariadb")
CALLBACKS = "restante_callback"
FAILURES = "restante_callback_failure"


def upgrade() -> None:
    op.add_column(
        CALLBACKS, sa.Column("timeout_seconds", sa.Integer, nullable=False, server_default="60")
    )
    op.add_column(CALLBACKS, sa.Column("header_names", sa.Text, nullable=True))
    op.add_column(CALLBACKS, sa.Column("headers_encrypted", BLOB, nullable=True))
    op.add_column(CALLBACKS, sa.Column("challenge_detail", sa.String(500), nullable=True))
    op.add_column(
        FAILURES, sa.Column("was_unanswered", sa.Boolean, nullable=False, server_default="0")
    )


def downgrade() -> None:
    attempts = sa.table("restante_callback_attempt", sa.column("outcome"), sa.column("cause"))
    op.execute(attempts.update().where(attempts.c.cause == "shutdown").values(cause=None))
    op.execute(attempts.update().where(attempts.c.outcome == "released").values(outcome="accepted"))
    op.drop_column(FAILURES, "was_unanswered")
    for name in ("timeout_seconds", "header_names", "headers_encrypted", "challenge_detail"):
        op.drop_column(CALLBACKS, name)
