"""Remember whether a callback's endpoint has sent the header Restante-Outcome."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0037"
down_revision = "0036"

TABLE, COLUMN = "restante_callback", "sends_outcome_header"


def upgrade() -> None:
    op.add_column(TABLE, sa.Column(COLUMN, sa.Boolean, nullable=False, server_default="0"))


def downgrade() -> None:
    op.drop_column(TABLE, COLUMN)
