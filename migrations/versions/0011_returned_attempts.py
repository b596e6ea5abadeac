"""Count the attempts that an event has got back."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0011"
down_revision = "0010"

TABLE = "restante_lease_lapse"


def upgrade() -> None:
    op.add_column(TABLE, sa.Column("returned", sa.Boolean, nullable=False, server_default="0"))


def downgrade() -> None:
    op.execute("DELETE FROM restante_lease_lapse WHERE returned")
    op.drop_column(TABLE, "returned")
