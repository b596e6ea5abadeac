"""Mark a restored backup that is only being tried."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0026"
down_revision = "0025"

TABLE = "restante_database_epoch"


def upgrade() -> None:
    op.add_column(TABLE, sa.Column("is_trial", sa.Boolean, nullable=False, server_default="0"))


def downgrade() -> None:
    op.drop_column(TABLE, "is_trial")
