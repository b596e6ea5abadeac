"""Rename operators to members, the incarnation to the database epoch, and triage jobs to bulk jobs.

Audit entries keep their old words, because their hashes cover them.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0014"
down_revision = "0013"

NAMES = {
    "operator": "member",
    "restante_incarnation": "restante_database_epoch",
    "incarnation_id": "epoch_id",
    "rewound_at": "commits_lost_at",
    "triage_item": "bulk_job_item",
    "triage_job": "bulk_job",
}
COLUMNS = {
    "operator": ["operator_id"],
    "operator_session": ["operator_id"],
    "member_channel": ["operator_id"],
    "sign_in_link": ["operator_id"],
    "passkey": ["operator_id"],
    "answerer": ["operator_id"],
    "answer": ["operator_id"],
    "incarnation": ["incarnation_id", "rewound_at"],
    "triage_job": [],
    "triage_item": [],
}
INDEXES = {
    "operator": ["email", "oidc_hash"],
    "operator_session": ["operator_id", "expires_at"],
    "sign_in_link": ["operator_id"],
    "passkey": ["operator_id"],
    "answerer": ["operator_id"],
    "triage_job": ["due_at", "finished_at", "tenant_id job_id", "tenant_id needs_attention job_id"],
}
UNIQUE = {
    "operator": ["tenant_id email", "tenant_id oidc_hash"],
    "operator_session": ["token_hash"],
}
CHECKS = {
    "operator": {
        "role": "role IN ('operator', 'tenant_admin', 'platform_admin')",
        "status": "status IN ('invited', 'active', 'disabled')",
        "tenant": "role = 'platform_admin' OR tenant_id IS NOT NULL",
    },
    "operator_session": {"method": "method IN ('link', 'console', 'oidc', 'passkey')"},
    "triage_job": {
        "finished_has_time": "(state = 'running') = (finished_at IS NULL)",
        "running_has_timer": "(state = 'running') = (due_at IS NOT NULL)",
    },
}


def new_name(name: str) -> str:
    for old, new in NAMES.items():
        name = name.replace(old, new)
    return name


def rename_tables(before, after) -> None:
    """Rename tables, columns and constraints. Both arguments map a name of revision 0013."""
    for key, columns in COLUMNS.items():
        old, new = before(f"restante_{key}"), after(f"restante_{key}")
        if old != new:
            op.rename_table(old, new)
        for column in columns:
            op.execute(f"ALTER TABLE {new} RENAME COLUMN {before(column)} TO {after(column)}")
        with op.batch_alter_table(new) as table:
            if old != new and op.get_bind().dialect.name == "sqlite":  # MySQL's key has no name.
                primary_key = sa.inspect(op.get_bind()).get_pk_constraint(new)
                table.drop_constraint(f"pk_{old}", type_="primary")
                table.create_primary_key(f"pk_{new}", primary_key["constrained_columns"])
            for names in INDEXES.get(key, ()):
                name = f"ix_restante_{key}_{names.replace(' ', '_')}"
                table.create_index(op.f(after(name)), after(names).split())
                table.drop_index(op.f(before(name)))
            for names in UNIQUE.get(key, ()):
                name = f"uq_restante_{key}_{names.replace(' ', '_')}"
                table.create_unique_constraint(op.f(after(name)), names.split())
                table.drop_constraint(op.f(before(name)), type_="unique")
            for name, condition in CHECKS.get(key, {}).items():
                table.create_check_constraint(op.f(f"ck_{new}_{name}"), condition)
                table.drop_constraint(op.f(f"ck_{old}_{name}"), type_="check")


def rename_kind(old: str, new: str) -> None:
    """Rename the kind of the producer in the events and jobs that members have created."""
    jobs = sa.table("restante_bulk_job", sa.column("actor_kind"))
    op.execute(jobs.update().where(jobs.c.actor_kind == old).values(actor_kind=new))
    envelope, sender = sa.column("envelope"), sa.column("sender")
    # Quotes are escaped in every string of an envelope, so these match only the producer.
    has_old = sa.func.instr(envelope, f'"kind":"{old}"'.encode()) > 0
    renamed = sa.func.replace(envelope, f'"kind":"{old}"', f'"kind":"{new}"')
    renamed = sa.func.replace(renamed, f'"name":"{old}"', f'"name":"{new}"')
    key = "recipient_id, sequence_number"
    contents = (
        sa.select(sa.text(key)).select_from(sa.table("restante_event_content")).where(has_old)
    )
    for name, is_from_member in (
        ("agent_inbox", sa.tuple_(*map(sa.column, key.split(", "))).in_(contents)),
        ("scheduled_event", has_old),
        ("archived_event", has_old),
    ):
        events = sa.table(f"restante_{name}", sa.column("sender"))
        op.execute(events.update().where(sender == old, is_from_member).values(sender=new))
    for name in ("event_content", "scheduled_event", "archived_event"):
        events = sa.table(f"restante_{name}", sa.column("envelope"))
        op.execute(events.update().where(has_old).values(envelope=sa.cast(renamed, sa.LargeBinary)))


def upgrade() -> None:
    op.drop_column("restante_operator", "invited_by")
    rename_tables(str, new_name)
    rename_kind("operator", "member")


def downgrade() -> None:
    rename_kind("member", "operator")
    rename_tables(new_name, str)
    op.add_column("restante_operator", sa.Column("invited_by", sa.BINARY(16)))
