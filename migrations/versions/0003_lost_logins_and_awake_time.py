"""Record which logins were lost, and for how long an agent has been awake."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0003"
down_revision = "0002"

INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")


def upgrade() -> None:
    op.add_column("restante_refresh_family", sa.Column("lost_at", INSTANT))
    op.add_column("restante_presence", sa.Column("woke_at", INSTANT))
    op.add_column("restante_presence", sa.Column("requested_at", INSTANT))


def downgrade() -> None:
    raise NotImplementedError("Restore a backup to return to the earlier schema.")
