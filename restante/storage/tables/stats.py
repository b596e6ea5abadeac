"""Tables for sampled statistics, and for the identity of the database's history."""

from __future__ import annotations

from sqlalchemy import Column, Float, Index, Integer, Table

from restante.storage.types import TABLE_OPTIONS, Id, Instant, Number, ascii_text, metadata

# One sampled value for the metrics.
sample = Table(
    "restante_sample",
    metadata,
    Column("sampled_at", Instant, primary_key=True),
    # "all", a tenant id or an agent id.
    Column("scope", ascii_text(40), primary_key=True),
    Column("measure", ascii_text(48), primary_key=True),
    Column("amount", Float(53), nullable=False),
    **TABLE_OPTIONS,
)
DELIVERED_CLASSES = 14

# A tenant's statistics for one time slot. Slots of a minute are kept for a day, and slots of 30
# minutes for a month.
tenant_history = Table(
    "restante_tenant_history",
    metadata,
    Column("tenant_id", Id, primary_key=True),
    Column("span_seconds", Integer, primary_key=True, autoincrement=False),
    Column("slot_at", Instant, primary_key=True),
    Column("expires_at", Instant, nullable=False),
    # The next five columns come from the slot's last sample. They are NULL if it had none.
    Column("pending", Number, nullable=True),
    Column("oldest_pending_seconds", Float(53), nullable=True),
    Column("claimed", Number, nullable=True),
    Column("quarantined", Number, nullable=True),
    # The number of events that the tenant has ever received.
    Column("arrived", Number, nullable=True),
    # The remaining columns are counters that every process adds to.
    Column("lease_expirations", Number, nullable=False, server_default="0"),
    Column("newly_quarantined", Number, nullable=False, server_default="0"),
    # A histogram of the time from available_at to the ack. The buckets are history.CLASSES_MS.
    *(
        Column(f"delivered_{number}", Number, nullable=False, server_default="0")
        for number in range(DELIVERED_CLASSES)
    ),
    # Finds rows to prune.
    Index(None, "expires_at"),
    **TABLE_OPTIONS,
)

# An inbox's depth at the last sample of a 30-minute slot. An empty inbox has no row.
inbox_history = Table(
    "restante_inbox_history",
    metadata,
    Column("recipient_id", Id, primary_key=True),
    Column("slot_at", Instant, primary_key=True),
    Column("expires_at", Instant, nullable=False),
    Column("pending", Number, nullable=False),
    Column("scheduled", Number, nullable=False),
    Column("claimed", Number, nullable=False),
    Column("quarantined", Number, nullable=False),
    # When the oldest pending event became available.
    Column("oldest_at", Instant, nullable=True),
    # Finds rows to prune.
    Index(None, "expires_at"),
    **TABLE_OPTIONS,
)

# An inbox's depth at the latest sample. An empty inbox has no row.
inbox_depth = Table(
    "restante_inbox_depth",
    metadata,
    Column("recipient_id", Id, primary_key=True),
    Column("tenant_id", Id, nullable=False),
    Column("pending", Number, nullable=False),
    Column("scheduled", Number, nullable=False),
    Column("claimed", Number, nullable=False),
    Column("quarantined", Number, nullable=False),
    # Pending plus scheduled events.
    Column("unsettled", Number, nullable=False),
    # When the oldest pending event became available.
    Column("oldest_at", Instant, nullable=True),
    # Each index serves one sort order of the console's inbox list.
    *(
        Index(None, "tenant_id", name, "recipient_id")
        for name in ("pending", "claimed", "quarantined", "unsettled", "oldest_at")
    ),
    **TABLE_OPTIONS,
)

# The only row identifies this database's history. `restante db restored` starts a new one.
incarnation = Table(
    "restante_incarnation",
    metadata,
    Column("incarnation_id", ascii_text(40), primary_key=True),
    Column("started_at", Instant, nullable=False),
    # A counter that only grows. A lower value than last time reveals a restored backup.
    Column("checkpoint", Number, nullable=False, server_default="0"),
    # When commits were found to be missing. No server uses the database while this is set.
    Column("rewound_at", Instant, nullable=True),
    **TABLE_OPTIONS,
)

# The last commit of each connection to MySQL or MariaDB. See `storage.mysql.commit_marks`.
commit_mark = Table(
    "restante_commit_mark",
    metadata,
    Column("connection_id", Id, primary_key=True),
    Column("commit_number", Number, nullable=False),
    Column("marked_at", Instant, nullable=False),
    # Finds the newest mark, and rows to prune.
    Index(None, "marked_at"),
    **TABLE_OPTIONS,
)
