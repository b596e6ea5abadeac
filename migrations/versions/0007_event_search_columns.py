"""Replace the search index with columns of the events. Stop all servers before this migration."""

from __future__ import annotations

from collections.abc import Iterator

import sqlalchemy as sa
from alembic import op

revision = "0007"
down_revision = "0006"

BATCH_SIZE = 2_000
MAX_BATCH_BYTES = 16 * 2**20
"""Replication copies each changed row with its payload, and limits the size of a transaction."""

INBOX, SCHEDULED = "restante_agent_inbox", "restante_scheduled_event"
ARCHIVE = "restante_archived_event"
ROW_BYTES = {
    INBOX: "0",
    SCHEDULED: "payload_bytes",
    ARCHIVE: " + ".join(f"COALESCE(LENGTH({c}), 0)" for c in ("payload", "result", "progress")),
}


def upgrade() -> None:
    # The envelopes have all values, so the index can go first and free its disk space.
    for name in ("entry", "term", "mark"):
        op.drop_table(f"restante_search_{name}")
    op.drop_index("ix_restante_inbox_tenant_id_changed_at", "restante_inbox")
    op.drop_index(f"ix_{SCHEDULED}_project_id_due_at_event_id", SCHEDULED)
    for table in (INBOX, SCHEDULED, ARCHIVE):
        for name in ("type", "sender"):
            op.add_column(table, sa.Column(name, sa.String(320), nullable=False, server_default=""))
        if table != ARCHIVE:
            op.add_column(table, sa.Column("tenant_id", sa.BINARY(16)))
        fill_columns(table)
    for table, time in ((INBOX, "available_at"), (SCHEDULED, "due_at")):
        columns = ["tenant_id", time, "event_id"]
        op.create_index(f"ix_{table}_{'_'.join(columns)}", table, columns)


def fill_columns(table: str) -> None:
    """Copy each event's type and sender from its envelope, and its tenant from its inbox."""
    senders = ", ".join(extract(f"producer.{field}") for field in ("name", "id", "kind"))
    values = {"type": extract("type"), "sender": f"COALESCE({senders})"}
    same_inbox = f"other.recipient_id = {table}.recipient_id"
    if table == INBOX:
        content = (
            f"restante_event_content other WHERE {same_inbox}"
            f" AND other.sequence_number = {table}.sequence_number"
        )
        values = {name: f"(SELECT {value} FROM {content})" for name, value in values.items()}
    changes = [f"{name} = COALESCE({value}, '')" for name, value in values.items()]
    if table != ARCHIVE:
        changes.append(
            f"tenant_id = (SELECT tenant_id FROM restante_inbox other WHERE {same_inbox})"
        )
    connection = op.get_bind()
    for first, last in iter_batches(table):
        # The journal ignores parameters. With the range in the text, it skips only finished ranges.
        in_batch = f"event_id BETWEEN X'{first.hex()}' AND X'{last.hex()}'"
        connection.exec_driver_sql(f"UPDATE {table} SET {', '.join(changes)} WHERE {in_batch}")
        if connection.dialect.name != "sqlite":
            connection.exec_driver_sql("COMMIT")


def extract(path: str) -> str:
    """Return the SQL for a text field of `envelope`. A missing, null or empty field gives NULL."""
    if op.get_bind().dialect.name == "sqlite":
        return f"NULLIF(JSON_EXTRACT(CAST(envelope AS TEXT), '$.{path}'), '')"
    value = f"JSON_EXTRACT(CONVERT(envelope USING utf8mb4), '$.{path}')"
    text = f"JSON_UNQUOTE({value})"
    return f"IF(JSON_TYPE({value}) = 'STRING' AND LENGTH({text}) > 0, {text}, NULL)"


def iter_batches(table: str) -> Iterator[tuple[bytes, bytes]]:
    """Yield the first and the last event ID of each batch."""
    query = sa.text(
        f"SELECT event_id, {ROW_BYTES[table]} FROM {table}"
        f" WHERE event_id > :last ORDER BY event_id LIMIT {BATCH_SIZE}"
    )
    last = b""
    while rows := op.get_bind().execute(query, {"last": last}).all():
        first, total = None, 0
        for last, size in rows:
            first, total = first or last, total + size
            if total >= MAX_BATCH_BYTES or last == rows[-1].event_id:
                yield first, last
                first, total = None, 0


def downgrade() -> None:
    raise RuntimeError("Migration 0007 cannot be undone. Restore a backup.")
