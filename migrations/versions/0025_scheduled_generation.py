"""The generation that a scheduled event begins with: more than 0 after a restore."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from restante.storage.base import Number

revision = "0025"
down_revision = "0024"
branch_labels = None
depends_on = None


def upgrade() -> None:
    generation = sa.Column("first_generation", Number, nullable=False, server_default="0")
    op.add_column("scheduled_event", generation)


def downgrade() -> None:
    op.drop_column("scheduled_event", "first_generation")
