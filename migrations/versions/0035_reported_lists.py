"""Store the problems that a member's channel has reported as a list, in place of an object's keys."""

from __future__ import annotations

import json

import sqlalchemy as sa
from alembic import op

revision = "0035"
down_revision = "0034"

channels = sa.table("restante_member_channel", sa.column("member_id"), sa.column("history"))


def upgrade() -> None:
    connection = op.get_bind()
    for member_id, stored in connection.execute(sa.select(*channels.c)).all():
        history = json.loads(stored)
        if isinstance(history.get("reported"), dict):
            text = json.dumps(history | {"reported": list(history["reported"])}).encode()
            own = channels.update().where(channels.c.member_id == member_id)
            connection.execute(own.values(history=text))


def downgrade() -> None:
    """Do nothing, because the previous revision reads a list too."""
