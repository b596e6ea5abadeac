"""Mark a restored backup that is only being tried, and record which key each process has."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0026"
down_revision = "0025"

EPOCHS, NODES = "restante_database_epoch", "restante_node"


def upgrade() -> None:
    op.add_column(EPOCHS, sa.Column("is_trial", sa.Boolean, nullable=False, server_default="0"))
    op.add_column(NODES, sa.Column("secret_key_id", sa.BINARY(16)))


def downgrade() -> None:
    op.drop_column(NODES, "secret_key_id")
    op.drop_column(EPOCHS, "is_trial")
