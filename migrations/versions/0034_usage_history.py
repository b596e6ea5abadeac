"""Count cost and tokens in the history, which replaces the sum over an agent's newest events."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0034"
down_revision = "0033"

RUNS = "restante_event_run"


def upgrade() -> None:
    for table in ("restante_inbox_history", "restante_tenant_history"):
        for name in ("cost_usd", "input_tokens", "output_tokens"):
            op.add_column(table, sa.Column(name, sa.Float(53), nullable=False, server_default="0"))
    op.drop_index(f"ix_{RUNS}_recipient_id_event_id", RUNS)
    op.drop_column(RUNS, "recipient_id")


def downgrade() -> None:
    raise NotImplementedError("Restore a backup to return to the earlier schema.")
