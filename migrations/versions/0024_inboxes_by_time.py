"""A tenant's inboxes by when they last received something, and its agents by when they were last seen."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from restante.storage.base import Id

revision = "0024"
down_revision = "0023"
branch_labels = None
depends_on = None

INDEXES = {
    "inbox": ["tenant_id", "changed_at"],
    "presence": ["tenant_id", "last_seen_at", "recipient_id"],
}


def upgrade() -> None:
    op.add_column("presence", sa.Column("tenant_id", Id, nullable=True))
    op.execute(
        "UPDATE presence SET tenant_id ="
        " (SELECT tenant_id FROM principal WHERE principal_id = presence.recipient_id)"
    )
    for table, names in INDEXES.items():
        op.create_index(op.f(f"ix_{table}_{'_'.join(names)}"), table, names)


def downgrade() -> None:
    for table, names in INDEXES.items():
        op.drop_index(op.f(f"ix_{table}_{'_'.join(names)}"), table_name=table)
    op.drop_column("presence", "tenant_id")
