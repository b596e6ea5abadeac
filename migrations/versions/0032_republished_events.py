"""Record which event republished an archived one."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from restante.storage.base import Id

revision = "0032"
down_revision = "0031"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.add_column("archived_event", sa.Column("republished_as", Id, nullable=True))


def downgrade() -> None:
    op.drop_column("archived_event", "republished_as")
