"""Keep the last progress of an event in the archive."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from restante.storage.base import Blob

revision = "0027"
down_revision = "0026"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.add_column("archived_event", sa.Column("progress", Blob, nullable=True))


def downgrade() -> None:
    op.drop_column("archived_event", "progress")
