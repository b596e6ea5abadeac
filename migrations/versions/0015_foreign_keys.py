"""Add foreign keys between the tables of accounts and settings."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0015"
down_revision = "0014"

# Parents come before their children. The column is always the parent's name with `_id`.
PARENTS = {
    "project": ["tenant"],
    "principal": ["tenant"],
    "member": ["tenant"],
    "member_channel": ["member"],
    "member_session": ["member"],
    "sign_in_link": ["member"],
    "passkey": ["member"],
    "answerer": ["member"],
    "refresh_family": ["tenant"],
    "callback": ["tenant"],
    "source": ["tenant", "project"],
    "source_secret": ["source"],
    "schedule": ["tenant", "project"],
    "room": ["tenant", "project"],
}


def upgrade() -> None:
    for child, parents in PARENTS.items():
        name = f"restante_{child}"
        with op.batch_alter_table(name) as table:
            for parent in parents:
                column, target = f"{parent}_id", f"restante_{parent}"
                # Only a write during its tenant's deletion can have left a row without a parent.
                rows, known = (sa.table(each, sa.column(column)) for each in (name, target))
                parent_id = rows.c[column]
                op.execute(
                    rows.delete().where(parent_id.is_not(None), parent_id.not_in(known.select()))
                )
                if parent == "project":
                    table.create_index(f"ix_{name}_{column}", [column])
                table.create_foreign_key(f"fk_{name}_{column}", target, [column], [column])


def downgrade() -> None:
    for child, parents in PARENTS.items():
        name = f"restante_{child}"
        with op.batch_alter_table(name) as table:
            for parent in parents:
                table.drop_constraint(f"fk_{name}_{parent}_id", type_="foreignkey")
                if parent == "project":
                    table.drop_index(f"ix_{name}_project_id")
