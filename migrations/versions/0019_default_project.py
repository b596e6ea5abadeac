"""Add each client's default project, and mark the inbox that a tenant's admins answer."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0019"
down_revision = "0018"

SLUG = sa.String(64).with_variant(
    mysql.VARCHAR(64, charset="ascii", collation="ascii_bin"), "mysql", "mariadb"
)
ACTIONS = ("read", "claim", "publish", "memory", "callback", "peer_memory")

clients = sa.table(
    "restante_principal",
    sa.column("principal_id"),
    sa.column("tenant_id"),
    sa.column("default_project"),
)
projects = sa.table(
    "restante_project",
    sa.column("project_id"),
    sa.column("tenant_id"),
    sa.column("slug", sa.String),
    sa.column("created_at"),
)
grants = sa.table("restante_granted_scope", sa.column("principal_id"), sa.column("scope"))


def upgrade() -> None:
    op.add_column(clients.name, sa.Column("default_project", SLUG, nullable=True))
    op.add_column(
        clients.name,
        sa.Column("answered_by_admins", sa.Boolean, nullable=False, server_default="0"),
    )
    # Older SDKs published in the client's only publishable project, so such a project comes first.
    _fill_defaults(("publish",), "tenant:events:publish")
    _fill_defaults(ACTIONS, "tenant:%")


def _fill_defaults(actions: tuple[str, ...], tenant_scope_pattern: str) -> None:
    """Give each client without a default the oldest project in which it has one of these scopes."""
    covers_project = sa.or_(
        grants.c.scope.like(tenant_scope_pattern),
        grants.c.scope.in_([f"agent:*:{action}" for action in actions]),
        grants.c.scope.in_(["agent:" + projects.c.slug + f":{action}" for action in actions]),
    )
    oldest = (
        sa.select(projects.c.slug)
        .join_from(projects, grants, covers_project)
        .where(
            projects.c.tenant_id == clients.c.tenant_id,
            grants.c.principal_id == clients.c.principal_id,
        )
        .order_by(projects.c.created_at, projects.c.project_id)
        .limit(1)
    )
    without_default = clients.update().where(clients.c.default_project.is_(None))
    op.execute(without_default.values(default_project=oldest.scalar_subquery()))


def downgrade() -> None:
    op.drop_column(clients.name, "answered_by_admins")
    op.drop_column(clients.name, "default_project")
