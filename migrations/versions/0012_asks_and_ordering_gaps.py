"""Let an event wait for an answer, and record skipped positions and an agent's last claim."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0012"
down_revision = "0011"

BLOB = sa.LargeBinary().with_variant(mysql.MEDIUMBLOB(), "mysql", "mariadb")
INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")


def upgrade() -> None:
    asks = sa.Column("asks", sa.SmallInteger, nullable=False, server_default="0")
    completed = sa.Column("completed_sequence", sa.BigInteger, nullable=False, server_default="0")
    op.add_column("restante_agent_inbox", asks)
    op.add_column("restante_agent_inbox", sa.Column("question_id", sa.BINARY(16)))
    op.add_column("restante_agent_inbox", sa.Column("ordering_gap", sa.BigInteger))
    op.add_column("restante_event_content", sa.Column("question", BLOB))
    op.add_column("restante_event_content", sa.Column("answer", BLOB))
    op.add_column("restante_presence", sa.Column("polled_at", INSTANT))
    op.add_column("restante_ordering_key", completed)
    # Earlier outcomes are not known here, so only later positions can count as skipped.
    op.execute("UPDATE restante_ordering_key SET completed_sequence = ordering_sequence")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup to return to the earlier schema.")
