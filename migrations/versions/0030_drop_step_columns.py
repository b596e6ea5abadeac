"""Drop the columns whose steps and questions the previous migration has copied.

This is a migration of its own, so that an interrupted upgrade never reads a dropped column.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0030"
down_revision = "0029"

BLOB = sa.LargeBinary().with_variant(mysql.MEDIUMBLOB(), "mysql", "mariadb")
COLUMNS = {
    "restante_event_content": ("question", "answer", "step_log", "step_results"),
    "restante_archived_event": ("step_log", "step_results"),
    "restante_kept_payload": ("step_results",),
}


def upgrade() -> None:
    for table_name, names in COLUMNS.items():
        for name in names:
            op.drop_column(table_name, name)


def downgrade() -> None:
    for table_name, names in COLUMNS.items():
        for name in names:
            op.add_column(table_name, sa.Column(name, BLOB))
