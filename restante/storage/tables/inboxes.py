"""Tables for inboxes, ordering keys and presence."""

from __future__ import annotations

from sqlalchemy import CheckConstraint, Column, Index, Table

from restante.storage.base import TABLE_OPTIONS, Hash, Id, Instant, Number, metadata

# One agent's inbox. Publishers lock this row to assign sequence numbers in commit order.
inbox = Table(
    "restante_inbox",
    metadata,
    Column("recipient_id", Id, primary_key=True),
    Column("tenant_id", Id, nullable=False),
    # Changes after a restore, which invalidates all cursors.
    Column("epoch", Id, nullable=False),
    # The last sequence number that was assigned.
    Column("head", Number, nullable=False, server_default="0"),
    # Smaller cursors get a 410 response. Retention commits a new value before it removes rows.
    Column("oldest_cursor", Number, nullable=False, server_default="0"),
    # An upper bound of the pending and claimed events. It is recounted when it reaches max_pending.
    Column("unsettled_bound", Number, nullable=False, server_default="0"),
    # The number of events that were ever scheduled for this inbox. It only grows.
    Column("scheduled_total", Number, nullable=False, server_default="0"),
    # When the inbox last received an event.
    Column("changed_at", Instant, nullable=True),
    CheckConstraint("oldest_cursor <= head", name="oldest_cursor_in_range"),
    # Lists a tenant's inboxes.
    Index(None, "tenant_id"),
    # Finds the inboxes that received events most recently.
    Index(None, "tenant_id", "changed_at"),
    **TABLE_OPTIONS,
)

# One ordering key in one project of an inbox. Only the key's head event can be claimed.
ordering_key = Table(
    "restante_ordering_key",
    metadata,
    Column("recipient_id", Id, primary_key=True),
    Column("project_id", Id, primary_key=True),
    Column("key_hash", Hash, primary_key=True),
    # The sequence number of the head event, or NULL if the key has none.
    Column("head_sequence", Number, nullable=True),
    # The highest fence that earlier heads were given.
    Column("fence", Number, nullable=False, server_default="0"),
    # The last position that was assigned within this key.
    Column("ordering_sequence", Number, nullable=False, server_default="0"),
    **TABLE_OPTIONS,
)

# An event that waits behind the head of its ordering key. Lock the key's row to change these rows.
blocked_event = Table(
    "restante_blocked_event",
    metadata,
    Column("recipient_id", Id, primary_key=True),
    Column("project_id", Id, primary_key=True),
    Column("key_hash", Hash, primary_key=True),
    Column("sequence_number", Number, primary_key=True),
    **TABLE_OPTIONS,
)

# When an agent was last seen. This is best effort, and a background job writes it.
presence = Table(
    "restante_presence",
    metadata,
    Column("recipient_id", Id, primary_key=True),
    Column("last_seen_at", Instant, nullable=False),
    Column("tenant_id", Id, nullable=False),
    # Sorts a tenant's inboxes by that time.
    Index(None, "tenant_id", "last_seen_at", "recipient_id"),
    **TABLE_OPTIONS,
)
