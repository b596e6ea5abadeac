"""Store the finished steps of an event's handler."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0027"
down_revision = "0026"

BLOB = sa.LargeBinary().with_variant(mysql.MEDIUMBLOB(), "mysql", "mariadb")
COLUMNS = (
    ("restante_event_content", "step_log"),
    ("restante_event_content", "step_results"),
    ("restante_archived_event", "step_log"),
    ("restante_archived_event", "step_results"),
    ("restante_kept_payload", "step_results"),
)


def upgrade() -> None:
    for table, name in COLUMNS:
        op.add_column(table, sa.Column(name, BLOB))


def downgrade() -> None:
    for table, name in reversed(COLUMNS):
        op.drop_column(table, name)
