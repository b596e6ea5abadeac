"""Drop the pause between the events of a bulk job."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0016"
down_revision = "0015"


def upgrade() -> None:
    with op.batch_alter_table("restante_bulk_job") as table:
        table.drop_column("stagger_ms")


def downgrade() -> None:
    with op.batch_alter_table("restante_bulk_job") as table:
        table.add_column(sa.Column("stagger_ms", sa.BigInteger, nullable=False, server_default="0"))
    with op.batch_alter_table("restante_bulk_job") as table:
        table.alter_column("stagger_ms", existing_type=sa.BigInteger, server_default=None)
