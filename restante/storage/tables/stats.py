"""Tables for sampled statistics, and for the identity of the database's history."""

from __future__ import annotations

from typing import Any

from sqlalchemy import Column, Float, Index, Integer

from restante.storage import types

# One sampled value for the metrics.
sample = types.define_table(
    "restante_sample",
    Column("sampled_at", types.Instant, primary_key=True),
    # "all", a tenant id or an agent id.
    Column("scope", types.ascii_text(40), primary_key=True),
    Column("measure", types.ascii_text(48), primary_key=True),
    Column("amount", Float(53), nullable=False),
)

ALL_PROJECTS_ID = bytes(16)
"""The `project_id` of the rows that hold a tenant's totals."""
COUNTER_COLUMNS = (
    "arrived",
    "completed",
    "failed_attempts",
    "lease_expirations",
    "newly_quarantined",
    "webhook_errors",
)
"""The columns that every process adds to. `stats.counters.ActivityCounts` describes them."""
LATENCY_COLUMNS = tuple(f"latency_{number}" for number in range(17))
"""A histogram of the time from available_at to completion. See `stats.counters`."""


def _history_columns(*counters: str) -> list[Column[Any]]:
    numbers = ("pending", "scheduled", "claimed", "quarantined", *counters)
    return [
        Column("expires_at", types.Instant, nullable=False),
        # When the depth in this row was measured. NULL if the row holds only counters.
        Column("sampled_at", types.Instant, nullable=True),
        # When the oldest pending event became available.
        Column("oldest_at", types.Instant, nullable=True),
        *(Column(name, types.Number, nullable=False, server_default="0") for name in numbers),
    ]


# The depth and the counters of a tenant or of one project, in one time slot. `stats.slots` defines
# the slots' lengths and how long they are kept.
tenant_history = types.define_table(
    "restante_tenant_history",
    Column("tenant_id", types.Id, primary_key=True),
    Column("project_id", types.Id, primary_key=True),
    Column("span_seconds", Integer, primary_key=True, autoincrement=False),
    Column("slot_at", types.Instant, primary_key=True),
    *_history_columns(*COUNTER_COLUMNS, *LATENCY_COLUMNS),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# The same for one project of an inbox. An inbox that is empty and idle has no rows.
inbox_history = types.define_table(
    "restante_inbox_history",
    Column("recipient_id", types.Id, primary_key=True),
    Column("span_seconds", Integer, primary_key=True, autoincrement=False),
    Column("slot_at", types.Instant, primary_key=True),
    Column("project_id", types.Id, primary_key=True),
    *_history_columns(*COUNTER_COLUMNS),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# The last event of an inbox that the history counts as arrived.
arrival_mark = types.define_table(
    "restante_arrival_mark",
    Column("recipient_id", types.Id, primary_key=True),
    Column("sequence_number", types.Number, nullable=False),
)

# The only row identifies this database's history. `restante db restored` starts a new one.
incarnation = types.define_table(
    "restante_incarnation",
    Column("incarnation_id", types.ascii_text(40), primary_key=True),
    Column("started_at", types.Instant, nullable=False),
    # A counter that only grows. A lower value than last time reveals a restored backup.
    Column("checkpoint", types.Number, nullable=False, server_default="0"),
    # When commits were found to be missing. No server uses the database while this is set.
    Column("rewound_at", types.Instant, nullable=True),
)

# The last commit of each connection to MySQL or MariaDB. See `storage.mysql.commit_marks`.
commit_mark = types.define_table(
    "restante_commit_mark",
    Column("connection_id", types.Id, primary_key=True),
    Column("commit_number", types.Number, nullable=False),
    Column("marked_at", types.Instant, nullable=False),
    # Finds the newest mark, and rows to prune.
    Index(None, "marked_at"),
)
