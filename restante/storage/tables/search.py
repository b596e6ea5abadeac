"""Tables for the console's event search. A background job fills them (decision record 0021)."""

from __future__ import annotations

from sqlalchemy import Column, Index, LargeBinary, SmallInteger, String, Table
from sqlalchemy.types import BINARY, VARBINARY

from restante.storage import types

KEY_BYTES = 128
_Key = VARBINARY(KEY_BYTES).with_variant(LargeBinary(), "sqlite")

# One event of agent_inbox. The row only leads to the event: every search checks the event itself.
search_entry = Table(
    "restante_search_entry",
    types.metadata,
    Column("event_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    Column("recipient_id", types.Id, nullable=False),
    Column("sequence_number", types.Number, nullable=False),
    Column("project_id", types.Id, nullable=False),
    Column("available_at", types.Instant, nullable=False),
    # The last known state. All pending states are stored as claimable.
    Column("state", SmallInteger, nullable=False),
    # The keys of the event's rows in search_term.
    Column("type_hash", BINARY(8), nullable=False),
    Column("sender_hash", BINARY(8), nullable=False),
    # The start of the value, case-folded, as UTF-8.
    Column("correlation_id", _Key, nullable=True),
    Column("ordering_key", _Key, nullable=True),
    # Each index lists the events of one filter in time order.
    *(
        Index(f"ix_restante_search_entry_by_{name}", *columns, "available_at", "event_id")
        for name, columns in (
            ("time", ["tenant_id"]),
            ("inbox", ["recipient_id"]),
            ("project", ["project_id"]),
            ("state", ["state", "tenant_id"]),
            ("type", ["type_hash"]),
            ("sender", ["sender_hash"]),
            ("correlation_id", ["tenant_id", "correlation_id"]),
            ("ordering_key", ["tenant_id", "ordering_key"]),
        )
    ),
    **types.TABLE_OPTIONS,
)

# An event type or a sender's name that at least one row of search_entry has.
search_term = Table(
    "restante_search_term",
    types.metadata,
    Column("tenant_id", types.Id, primary_key=True),
    # "type" or "sender".
    Column("kind", types.ascii_text(8), primary_key=True),
    Column("term_hash", BINARY(8), primary_key=True),
    Column("value", String(320), nullable=False),
    **types.TABLE_OPTIONS,
)

# How far one inbox has been indexed. Lock this row to add, erase or delete the inbox's entries.
search_mark = Table(
    "restante_search_mark",
    types.metadata,
    Column("recipient_id", types.Id, primary_key=True),
    Column("sequence_number", types.Number, nullable=False),
    **types.TABLE_OPTIONS,
)
