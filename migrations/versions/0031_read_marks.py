"""Record reading per project, and keep an event's read time in the archive."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from restante.storage.base import TABLE_OPTIONS, Id, Instant, Number

revision = "0031"
down_revision = "0030"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.create_table(
        "read_mark",
        sa.Column("recipient_id", Id, primary_key=True),
        sa.Column("project_id", Id, primary_key=True),
        sa.Column("open_only", sa.Boolean, primary_key=True),
        sa.Column("through_sequence", Number, primary_key=True, autoincrement=False),
        sa.Column("after_sequence", Number, nullable=False),
        sa.Column("read_at", Instant, nullable=False),
        sa.Column("prune_at", Instant, nullable=False),
        **TABLE_OPTIONS,
    )
    op.create_index("read_mark_age", "read_mark", ["prune_at"])
    op.add_column("archived_event", sa.Column("read_at", Instant, nullable=True))


def downgrade() -> None:
    op.drop_column("archived_event", "read_at")
    op.drop_table("read_mark")
