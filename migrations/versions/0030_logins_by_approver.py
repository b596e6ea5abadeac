"""Find the device logins that an operator approved."""

from __future__ import annotations

from alembic import op

revision = "0030"
down_revision = "0029"
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.create_index(op.f("ix_refresh_family_approved_by"), "refresh_family", ["approved_by"])


def downgrade() -> None:
    op.drop_index(op.f("ix_refresh_family_approved_by"), table_name="refresh_family")
