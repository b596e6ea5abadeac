"""Tables that server processes use to coordinate: notifications, open streams and live nodes."""

from __future__ import annotations

from sqlalchemy import Column, Index, Table, Text

from restante.storage import types

# A signal that an inbox has claimable events, written by the transaction that made them claimable.
# It can also signal other changes (see NO_PROJECT and OUTCOME in notifications/notify.py).
# Ids are not in commit order, so readers re-read recent gaps. Rows are pruned by id, so a writer
# does not have to read the clock.
notification = Table(
    "restante_notification",
    types.metadata,
    Column("notification_id", types.Serial, primary_key=True, autoincrement=True),
    Column("recipient_id", types.Id, nullable=False),
    Column("project_id", types.Id, nullable=False),
    # The inbox's last sequence number, if the writer knew it.
    Column("head", types.Number, nullable=True),
    sqlite_autoincrement=True,
    **types.TABLE_OPTIONS,
)

# One open SSE stream.
open_stream = Table(
    "restante_open_stream",
    types.metadata,
    Column("stream_id", types.Id, primary_key=True),
    Column("recipient_id", types.Id, nullable=False),
    Column("node_id", types.Id, nullable=False),
    Column("opened_at", types.Instant, nullable=False),
    # Checks whether an agent is connected.
    Index(None, "recipient_id"),
    # Finds the streams of a node.
    Index(None, "node_id"),
    **types.TABLE_OPTIONS,
)

# One process that serves streams. It counts as dead once its heartbeat (seen_at) is too old.
node = Table(
    "restante_node",
    types.metadata,
    Column("node_id", types.Id, primary_key=True),
    Column("seen_at", types.Instant, nullable=False),
    **types.TABLE_OPTIONS,
)

# A single-use ticket that opens a stream. It copies the claims of the access token that requested
# it. Using the ticket deletes the row.
subscribe_ticket = Table(
    "restante_subscribe_ticket",
    types.metadata,
    Column("ticket_hash", types.Hash, primary_key=True),
    Column("recipient_id", types.Id, nullable=False),
    Column("credential_id", types.Id, nullable=False),
    Column("token_id", types.ascii_text(32), nullable=False),
    Column("kid", types.ascii_text(64), nullable=False),
    Column("scopes", Text, nullable=False),
    # This column and the next are the token's iat and exp, in Unix seconds.
    Column("issued_at", types.Number, nullable=False),
    Column("token_expires_at", types.Number, nullable=False),
    Column("expires_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
    **types.TABLE_OPTIONS,
)
