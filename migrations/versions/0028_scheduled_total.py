"""Count the events that were ever scheduled for an inbox, for their own limit."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from restante.storage.base import Number

revision = "0028"
down_revision = "0027"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.add_column("inbox", sa.Column("scheduled_total", Number, nullable=False, server_default="0"))
    # The total must not be below the number of scheduled events, which this bound included so far.
    op.execute("UPDATE inbox SET scheduled_total = unsettled_bound")


def downgrade() -> None:
    op.drop_column("inbox", "scheduled_total")
