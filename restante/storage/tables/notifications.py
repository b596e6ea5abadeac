"""Tables that server processes use to coordinate: notifications, open streams and live nodes."""

from __future__ import annotations

from sqlalchemy import Column, Index, Table, Text

from restante.storage.types import (
    TABLE_OPTIONS,
    Hash,
    Id,
    Instant,
    Number,
    Serial,
    ascii_text,
    metadata,
)

# A signal that an inbox has claimable events, written by the transaction that made them claimable.
# It can also signal the end of an event or assignment (see OUTCOME in notifications/notify.py).
# Ids are not in commit order, so readers re-read recent gaps. Rows are pruned by id, so a writer
# does not have to read the clock.
notification = Table(
    "restante_notification",
    metadata,
    Column("notification_id", Serial, primary_key=True, autoincrement=True),
    Column("recipient_id", Id, nullable=False),
    Column("project_id", Id, nullable=False),
    # The inbox's last sequence number, if the writer knew it.
    Column("head", Number, nullable=True),
    sqlite_autoincrement=True,
    **TABLE_OPTIONS,
)

# One open SSE stream.
open_stream = Table(
    "restante_open_stream",
    metadata,
    Column("stream_id", Id, primary_key=True),
    Column("recipient_id", Id, nullable=False),
    Column("node_id", Id, nullable=False),
    Column("opened_at", Instant, nullable=False),
    # Checks whether an agent is connected.
    Index(None, "recipient_id"),
    # Finds the streams of a node.
    Index(None, "node_id"),
    **TABLE_OPTIONS,
)

# One process that serves streams. It counts as dead once its heartbeat (seen_at) is too old.
node = Table(
    "restante_node",
    metadata,
    Column("node_id", Id, primary_key=True),
    Column("seen_at", Instant, nullable=False),
    **TABLE_OPTIONS,
)

# A single-use ticket that opens a stream. It copies the claims of the access token that requested
# it. Using the ticket deletes the row.
subscribe_ticket = Table(
    "restante_subscribe_ticket",
    metadata,
    Column("ticket_hash", Hash, primary_key=True),
    Column("recipient_id", Id, nullable=False),
    Column("credential_id", Id, nullable=False),
    Column("token_id", ascii_text(32), nullable=False),
    Column("kid", ascii_text(64), nullable=False),
    Column("scopes", Text, nullable=False),
    # This column and the next are the token's iat and exp, in Unix seconds.
    Column("issued_at", Number, nullable=False),
    Column("token_expires_at", Number, nullable=False),
    Column("expires_at", Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
    **TABLE_OPTIONS,
)
