"""Let an admin turn off an inbound webhook's loop limit."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0010"
down_revision = "0009"


def upgrade() -> None:
    column = sa.Column("allow_loops", sa.Boolean, nullable=False, server_default="0")
    op.add_column("restante_source", column)


def downgrade() -> None:
    op.drop_column("restante_source", "allow_loops")
