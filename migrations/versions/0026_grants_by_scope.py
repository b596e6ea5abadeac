"""Who has a scope, without reading all who have not."""

from __future__ import annotations

from alembic import op

revision = "0026"
down_revision = "0025"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.create_index(op.f("ix_granted_scope_scope"), "granted_scope", ["scope"])


def downgrade() -> None:
    op.drop_index(op.f("ix_granted_scope_scope"), table_name="granted_scope")
