"""Store the last refused request of each agent, which the console shows."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0023"
down_revision = "0022"

ID = sa.BINARY(16)
INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")
CAUSE = sa.String(24).with_variant(
    mysql.VARCHAR(24, charset="ascii", collation="ascii_bin"), "mysql", "mariadb"
)
REFUSALS = "restante_agent_refusal"


def upgrade() -> None:
    op.create_table(
        REFUSALS,
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("refused_at", INSTANT, nullable=False),
        sa.Column("cause", CAUSE, nullable=False),
        sa.Column("detail", sa.String(500), nullable=False),
        mysql_engine="InnoDB",
        mysql_default_charset="utf8mb4",
        mysql_collate="utf8mb4_bin",
    )
    op.create_index(f"ix_{REFUSALS}_tenant_id", REFUSALS, ["tenant_id"])


def downgrade() -> None:
    op.drop_table(REFUSALS)
