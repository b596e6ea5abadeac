"""Tables for bulk jobs on quarantined events."""

from __future__ import annotations

from sqlalchemy import Boolean, CheckConstraint, Column, Index, Integer, String, Table, Text

from restante.storage.base import (
    TABLE_OPTIONS,
    Blob,
    Id,
    Instant,
    Number,
    ascii_text,
    metadata,
)

# One bulk job and its progress.
triage_job = Table(
    "restante_triage_job",
    metadata,
    Column("job_id", Id, primary_key=True),
    Column("tenant_id", Id, nullable=False),
    # redrive, discard, amend or patch.
    Column("action", ascii_text(16), nullable=False),
    # running, completed or cancelled.
    Column("state", ascii_text(16), nullable=False),
    Column("reason", Text, nullable=False),
    Column("actor_kind", ascii_text(16), nullable=False),
    Column("actor_id", String(190), nullable=True),
    # Also include the events counted in later_settled and beyond_dedup_horizon.
    Column("forced", Boolean, nullable=False),
    # The pause between two events.
    Column("stagger_ms", Number, nullable=False),
    # For amend: the payload of the corrected event.
    Column("amended_payload", Blob, nullable=True),
    # For patch: the JSON merge patch (RFC 7396) to apply to each payload.
    Column("merge_patch", Blob, nullable=True),
    # The next four columns describe the selection when the job was created.
    Column("matched", Integer, nullable=False),
    # Events whose ordering key has later events that are already settled.
    Column("later_settled", Integer, nullable=False),
    # Events so old that their agent may no longer recognise them as duplicates.
    Column("beyond_dedup_horizon", Integer, nullable=False),
    # More events matched than one job can take.
    Column("capped", Boolean, nullable=False),
    Column("total", Integer, nullable=False),
    Column("done", Integer, nullable=False),
    # Events to which the action could no longer be applied.
    Column("skipped", Integer, nullable=False),
    # The skipped events that the patch did not fit or would not have changed.
    Column("unpatched", Integer, nullable=False, server_default="0"),
    Column("created_at", Instant, nullable=False),
    # Indexed for pruning.
    Column("finished_at", Instant, nullable=True, index=True),
    # When a worker should next take the job: the next event's time, or the end of a worker's lease.
    Column("due_at", Instant, nullable=True),
    # A canary job tries one event (canary_id) first, and waits for it until canary_until.
    Column("canary", Boolean, nullable=False, server_default="0"),
    Column("canary_id", Id, nullable=True),
    Column("canary_until", Instant, nullable=True),
    # When the job went on with the other events, after the canary completed.
    Column("resumed_at", Instant, nullable=True),
    # Why the canary stopped the job (canary.Stopped).
    Column("stop_reason", ascii_text(16), nullable=True),
    CheckConstraint("(state = 'running') = (finished_at IS NULL)", name="finished_has_time"),
    CheckConstraint("(state = 'running') = (due_at IS NOT NULL)", name="running_has_timer"),
    # Finds jobs to run.
    Index(None, "due_at"),
    # Lists a tenant's jobs.
    Index(None, "tenant_id", "job_id"),
    **TABLE_OPTIONS,
)

# One event that a job still has to process.
triage_item = Table(
    "restante_triage_item",
    metadata,
    Column("job_id", Id, primary_key=True),
    Column("ordinal", Integer, primary_key=True, autoincrement=False),
    Column("event_id", Id, nullable=False),
    **TABLE_OPTIONS,
)
