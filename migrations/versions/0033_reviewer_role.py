"""Allow the role `reviewer`. An older server cannot load a member who has it."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0033"
down_revision = "0032"

MEMBERS = "restante_member"
members = sa.table(MEMBERS, sa.column("role"), sa.column("status"))


def allow_roles(roles: str) -> None:
    with op.batch_alter_table(MEMBERS) as table:
        table.drop_constraint(op.f(f"ck_{MEMBERS}_role"), type_="check")
        table.create_check_constraint(op.f(f"ck_{MEMBERS}_role"), f"role IN ({roles})")


def upgrade() -> None:
    allow_roles("'reviewer', 'operator', 'tenant_admin', 'platform_admin'")


def downgrade() -> None:
    # Every other role has more permissions, so an admin must decide whether to enable the member.
    reviewers = members.update().where(members.c.role == "reviewer")
    op.execute(reviewers.values(role="operator", status="disabled"))
    allow_roles("'operator', 'tenant_admin', 'platform_admin'")
