"""Add up the usage of an event's attempts, and the cost of an agent's events."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0008"
down_revision = "0007"

TABLE = "restante_event_run"


def upgrade() -> None:
    op.add_column(TABLE, sa.Column("claim_ref", sa.BINARY(16)))
    op.add_column(TABLE, sa.Column("earlier", sa.Text))
    op.add_column(TABLE, sa.Column("recipient_id", sa.BINARY(16)))
    op.create_index(f"ix_{TABLE}_recipient_id_event_id", TABLE, ["recipient_id", "event_id"])


def downgrade() -> None:
    raise NotImplementedError("Restore a backup to return to the earlier schema.")
