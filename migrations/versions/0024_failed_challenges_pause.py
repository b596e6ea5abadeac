"""Pause the active callbacks whose last challenge has failed, and stop counting wrong answers."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0024"
down_revision = "0023"

INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")
callbacks = sa.table(
    "restante_callback", *map(sa.column, ("status", "challenge_reason", "circuit", "failures"))
)


def upgrade() -> None:
    still_sending = callbacks.update().where(
        callbacks.c.status == "active",
        callbacks.c.challenge_reason.is_not(None),
        callbacks.c.circuit != "open",
    )
    op.execute(still_sending.values(circuit="open", failures=1))
    with op.batch_alter_table(callbacks.name) as table:
        table.drop_column("challenge_failures")
        table.drop_column("challenge_failing_since")


def downgrade() -> None:
    failures = sa.Column("challenge_failures", sa.Integer, nullable=False, server_default="0")
    op.add_column(callbacks.name, failures)
    op.add_column(callbacks.name, sa.Column("challenge_failing_since", INSTANT))
