"""Store the names of all steps around a question."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0036"
down_revision = "0035"

BLOB = sa.LargeBinary().with_variant(mysql.MEDIUMBLOB(), "mysql", "mariadb")


def upgrade() -> None:
    op.add_column("restante_event_step", sa.Column("enclosing_steps", BLOB))


def downgrade() -> None:
    op.drop_column("restante_event_step", "enclosing_steps")
