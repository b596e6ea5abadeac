"""Tables that server processes use to coordinate: notifications, open streams and live nodes."""

from __future__ import annotations

from sqlalchemy import Column, Index, Text

from restante.storage import types

# A signal that an inbox has claimable events, written by the transaction that made them claimable.
# It can also signal other changes (see NO_PROJECT and OUTCOME in notifications/notify.py).
# Ids are not in commit order, so readers re-read recent gaps. Rows are pruned by id, so a writer
# does not have to read the clock.
notification = types.define_table(
    "restante_notification",
    Column("notification_id", types.Serial, primary_key=True, autoincrement=True),
    Column("recipient_id", types.Id, nullable=False),
    Column("project_id", types.Id, nullable=False),
    # The inbox's last sequence number, if the writer knew it.
    Column("head", types.Number, nullable=True),
    sqlite_autoincrement=True,
)

# One open SSE stream.
open_stream = types.define_table(
    "restante_open_stream",
    Column("stream_id", types.Id, primary_key=True),
    Column("recipient_id", types.Id, nullable=False),
    Column("node_id", types.Id, nullable=False),
    Column("opened_at", types.Instant, nullable=False),
    # Checks whether an agent is connected.
    Index(None, "recipient_id"),
    # Finds the streams of a node.
    Index(None, "node_id"),
)

# One process that serves streams. It counts as dead once its heartbeat (seen_at) is too old.
node = types.define_table(
    "restante_node",
    Column("node_id", types.Id, primary_key=True),
    Column("seen_at", types.Instant, nullable=False),
)

# A single-use ticket that opens a stream. It copies the claims of the access token that requested
# it. Using the ticket deletes the row.
subscribe_ticket = types.define_table(
    "restante_subscribe_ticket",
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
)
