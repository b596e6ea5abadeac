"""Count cost and tokens in the history, which replaces the sum over an agent's newest events."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0034"
down_revision = "0033"

HISTORIES = ("restante_inbox_history", "restante_tenant_history")
COLUMNS = ("cost_usd", "input_tokens", "output_tokens")
RUNS = "restante_event_run"
INDEX = f"ix_{RUNS}_recipient_id_event_id"


def upgrade() -> None:
    for table in HISTORIES:
        for name in COLUMNS:
            op.add_column(table, sa.Column(name, sa.Float(53), nullable=False, server_default="0"))
    op.drop_index(INDEX, RUNS)
    op.drop_column(RUNS, "recipient_id")


def downgrade() -> None:
    op.add_column(RUNS, sa.Column("recipient_id", sa.BINARY(16)))
    op.create_index(INDEX, RUNS, ["recipient_id", "event_id"])
    for table in HISTORIES:
        for name in COLUMNS:
            op.drop_column(table, name)
