"""Record the reports of outbox relays, and each service's last refused publish."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0020"
down_revision = "0019"

ID = sa.BINARY(16)
INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")
PRESENCE = "restante_presence"
REPORTS = "restante_relay_report"


def upgrade() -> None:
    op.add_column(PRESENCE, sa.Column("refused_at", INSTANT, nullable=True))
    op.add_column(PRESENCE, sa.Column("refused_key", sa.String(500), nullable=True))
    op.add_column(PRESENCE, sa.Column("refused_error", sa.String(500), nullable=True))
    op.create_table(
        REPORTS,
        sa.Column("principal_id", ID, primary_key=True),
        sa.Column("outbox", sa.String(190), primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("reported_at", INSTANT, nullable=False),
        sa.Column("running_at", INSTANT, nullable=True),
        sa.Column("unsent", sa.BigInteger, nullable=False),
        sa.Column("poison", sa.BigInteger, nullable=False),
        sa.Column("poison_rows", sa.Text, nullable=False),
        mysql_engine="InnoDB",
        mysql_default_charset="utf8mb4",
        mysql_collate="utf8mb4_bin",
    )
    for name in ("tenant_id", "reported_at"):
        op.create_index(f"ix_{REPORTS}_{name}", REPORTS, [name])


def downgrade() -> None:
    op.drop_table(REPORTS)
    for name in ("refused_at", "refused_key", "refused_error"):
        op.drop_column(PRESENCE, name)
