"""Store what an agent reports about its latest run of an event."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0005"
down_revision = "0004"


def upgrade() -> None:
    op.create_table(
        "restante_event_run",
        sa.Column("event_id", sa.BINARY(16), primary_key=True),
        sa.Column("claim_generation", sa.BigInteger, nullable=False),
        sa.Column("report", sa.Text, nullable=False),
        mysql_engine="InnoDB",
        mysql_default_charset="utf8mb4",
        mysql_collate="utf8mb4_bin",
    )


def downgrade() -> None:
    op.drop_table("restante_event_run")
