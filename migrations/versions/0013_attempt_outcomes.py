"""Keep the outcome and the reference of each failed attempt."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0013"
down_revision = "0012"

TABLE = "restante_event_history"


def upgrade() -> None:
    op.add_column(TABLE, sa.Column("outcome", sa.String(8), nullable=True))
    op.add_column(TABLE, sa.Column("reference", sa.String(255), nullable=True))


def downgrade() -> None:
    op.drop_column(TABLE, "reference")
    op.drop_column(TABLE, "outcome")
