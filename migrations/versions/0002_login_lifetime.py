"""Let refresh tokens last as long as their login."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"


def upgrade() -> None:
    family = sa.table(
        "restante_refresh_family",
        sa.column("family_id"),
        sa.column("refreshed_at", sa.DateTime),
        sa.column("expires_at"),
    )
    token = sa.table("restante_refresh_token", sa.column("family_id"), sa.column("expires_at"))
    # A login that has already ended after 30 days without use must not work again.
    is_idle = family.c.refreshed_at < datetime.now(UTC).replace(tzinfo=None) - timedelta(days=30)
    op.execute(family.update().where(is_idle).values(expires_at=family.c.refreshed_at))
    expiry = sa.select(family.c.expires_at).where(family.c.family_id == token.c.family_id)
    op.execute(
        token.update().values(
            expires_at=sa.func.coalesce(expiry.scalar_subquery(), token.c.expires_at)
        )
    )


def downgrade() -> None:
    raise NotImplementedError("Restore a backup to return to the earlier schema.")
