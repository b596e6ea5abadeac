"""Let authentication check a tenant's projects and one revoked token without reading all of them."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from restante.storage.base import Id

revision = "0029"
down_revision = "0028"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.add_column("tenant", sa.Column("projects_revision", Id, nullable=True))
    op.create_index(op.f("ix_revoked_token_token_id"), "revoked_token", ["token_id"])


def downgrade() -> None:
    op.drop_index(op.f("ix_revoked_token_token_id"), table_name="revoked_token")
    op.drop_column("tenant", "projects_revision")
