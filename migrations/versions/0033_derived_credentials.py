"""Store A2A push tokens as credentials that expire and end with the credential that created them."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from restante.storage.base import Id, Instant

revision = "0033"
down_revision = "0032"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.add_column("credential", sa.Column("parent_id", Id, nullable=True))
    op.add_column("credential", sa.Column("expires_at", Instant, nullable=True))
    op.add_column("credential", sa.Column("description", sa.String(190), nullable=True))
    op.create_index(op.f("ix_credential_expires_at"), "credential", ["expires_at"])


def downgrade() -> None:
    op.drop_index(op.f("ix_credential_expires_at"), table_name="credential")
    for column in ("description", "expires_at", "parent_id"):
        op.drop_column("credential", column)
