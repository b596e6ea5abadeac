"""Tables for failed attempts and event history. An event that is claimed once and acked has no rows here."""

from __future__ import annotations

from sqlalchemy import Column, Index, SmallInteger, String, Table, Text

from restante.storage.base import TABLE_OPTIONS, Id, Instant, Number, ascii_text, metadata

# The latest failure of one event.
event_failure = Table(
    "restante_event_failure",
    metadata,
    Column("event_id", Id, primary_key=True),
    Column("tenant_id", Id, nullable=False),
    Column("recipient_id", Id, nullable=False),
    Column("project_id", Id, nullable=False),
    Column("code", String(128), nullable=False),
    Column("message", String(2000), nullable=False),
    # The status of the attempt's side effect: none, unknown or failed.
    Column("outcome", ascii_text(8), nullable=False),
    Column("failed_at", Instant, nullable=False),
    Column("attempt", SmallInteger, nullable=False),
    # Groups failures that have the same cause.
    Column("failure_signature", ascii_text(64), nullable=False),
    # This column and the next are set only while the event is in quarantine.
    Column("quarantined_at", Instant, nullable=True),
    Column("quarantine_reason", ascii_text(32), nullable=True),
    # The event that took over the work. A superseded event cannot be redriven.
    Column("superseded_by", Id, nullable=True),
    # Each index lists the quarantine in order of arrival: unfiltered, by cause, inbox, project or
    # reason.
    Index("ix_restante_event_failure_by_time", "tenant_id", "quarantined_at", "failure_signature"),
    Index(
        "ix_restante_event_failure_by_signature", "tenant_id", "failure_signature", "quarantined_at"
    ),
    *(
        Index(
            f"ix_restante_event_failure_by_{name}",
            "tenant_id",
            column,
            "quarantined_at",
            "failure_signature",
        )
        for name, column in (
            ("inbox", "recipient_id"),
            ("project", "project_id"),
            ("reason", "quarantine_reason"),
        )
    ),
    **TABLE_OPTIONS,
)

# One entry in an event's timeline, such as a release, an expired lease or a redrive.
event_history = Table(
    "restante_event_history",
    metadata,
    Column("event_id", Id, primary_key=True),
    Column("entry_id", Id, primary_key=True),
    Column("at", Instant, nullable=False),
    Column("kind", ascii_text(24), nullable=False),
    # The event's claim_generation at that time.
    Column("generation", Number, nullable=False),
    Column("consumer", String(128), nullable=True),
    Column("actor", ascii_text(64), nullable=True),
    Column("reason", Text, nullable=True),
    **TABLE_OPTIONS,
)
