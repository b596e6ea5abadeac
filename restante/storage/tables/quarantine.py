"""Tables for failed attempts, event history and bulk jobs.

An event that is claimed once and acked has no rows here.
"""

from __future__ import annotations

from sqlalchemy import (
    Boolean,
    CheckConstraint,
    Column,
    Index,
    Integer,
    SmallInteger,
    String,
    Text,
)

from restante.storage import types

# The latest failure of one event.
event_failure = types.define_table(
    "restante_event_failure",
    Column("event_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    Column("recipient_id", types.Id, nullable=False),
    Column("project_id", types.Id, nullable=False),
    Column("code", String(128), nullable=False),
    Column("message", String(2000), nullable=False),
    # The status of the attempt's side effect: none, unknown or failed.
    Column("outcome", types.ascii_text(8), nullable=False),
    Column("failed_at", types.Instant, nullable=False),
    Column("attempt", SmallInteger, nullable=False),
    # Groups failures that have the same cause.
    Column("failure_signature", types.ascii_text(64), nullable=False),
    # This column and the next are set only while the event is in quarantine.
    Column("quarantined_at", types.Instant, nullable=True),
    Column("quarantine_reason", types.ascii_text(32), nullable=True),
    # The event that took over the work. A superseded event cannot be redriven.
    Column("superseded_by", types.Id, nullable=True),
    # The stack trace. The sender must never see it, so only `reporting.event_detail` reads it.
    Column("trace", Text, nullable=True),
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
)

# One entry in an event's timeline, such as a release, an expired lease or a redrive.
event_history = types.define_table(
    "restante_event_history",
    Column("event_id", types.Id, primary_key=True),
    Column("entry_id", types.Id, primary_key=True),
    Column("at", types.Instant, nullable=False),
    Column("kind", types.ascii_text(24), nullable=False),
    # The event's claim_generation at that time.
    Column("generation", types.Number, nullable=False),
    Column("consumer", String(128), nullable=True),
    Column("actor", types.ascii_text(64), nullable=True),
    Column("reason", Text, nullable=True),
    # The side effect of a failed attempt, and another system's ID for it.
    Column("outcome", String(8), nullable=True),
    Column("reference", String(255), nullable=True),
)


# One bulk job and its progress.
triage_job = types.define_table(
    "restante_triage_job",
    Column("job_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    # redrive, discard, amend, cancel or erase.
    Column("action", types.ascii_text(16), nullable=False),
    # running, completed or cancelled.
    Column("state", types.ascii_text(16), nullable=False),
    Column("reason", Text, nullable=False),
    Column("actor_kind", types.ascii_text(16), nullable=False),
    Column("actor_id", String(190), nullable=True),
    # Also include the events counted in later_settled and beyond_dedup_horizon.
    Column("forced", Boolean, nullable=False, default=0),
    # The pause between two events.
    Column("stagger_ms", types.Number, nullable=False, default=0),
    # For amend: the payload of the corrected event.
    Column("amended_payload", types.Blob, nullable=True),
    # The next four columns describe the selection when the job was created.
    Column("matched", Integer, nullable=False, default=0),
    # Events whose ordering key has later events that are already settled.
    Column("later_settled", Integer, nullable=False, default=0),
    # Events so old that their agent may no longer recognise them as duplicates.
    Column("beyond_dedup_horizon", Integer, nullable=False, default=0),
    # More events matched than one job can take.
    Column("capped", Boolean, nullable=False, default=0),
    Column("total", Integer, nullable=False, default=0),
    Column("done", Integer, nullable=False, default=0),
    # Events to which the action could no longer be applied.
    Column("skipped", Integer, nullable=False, default=0),
    Column("created_at", types.Instant, nullable=False),
    # Indexed for pruning.
    Column("finished_at", types.Instant, nullable=True, index=True),
    # When a worker should next take the job: the next event's time, or the end of a worker's lease.
    Column("due_at", types.Instant, nullable=True),
    # A canary job tries one event (canary_id) first, and waits until it is completed.
    Column("canary", Boolean, nullable=False, server_default="0"),
    Column("canary_id", types.Id, nullable=True),
    Column("canary_sent_at", types.Instant, nullable=True),
    # When the job stopped waiting for the canary and went on with the other events.
    Column("resumed_at", types.Instant, nullable=True),
    # Why the canary stopped the job (runner.StopReason).
    Column("stop_reason", types.ascii_text(16), nullable=True),
    # The canary stopped the job, and nobody has continued or dismissed it.
    Column("needs_attention", Boolean, nullable=False, server_default="0"),
    # The job that took over the remaining events.
    Column("continued_as", types.Id, nullable=True),
    # For a job on a removed agent, which has no rows in triage_item: the agent, and its progress.
    Column("agent_id", types.Id, nullable=True),
    Column("position", types.ascii_text(128), nullable=True),
    CheckConstraint("(state = 'running') = (finished_at IS NULL)", name="finished_has_time"),
    CheckConstraint("(state = 'running') = (due_at IS NOT NULL)", name="running_has_timer"),
    # Finds jobs to run.
    Index(None, "due_at"),
    # Lists a tenant's jobs.
    Index(None, "tenant_id", "job_id"),
    # Finds a tenant's stopped jobs.
    Index(None, "tenant_id", "needs_attention", "job_id"),
)

# One event that a job still has to process, or that a stopped redrive did not reach.
triage_item = types.define_table(
    "restante_triage_item",
    Column("job_id", types.Id, primary_key=True),
    Column("ordinal", Integer, primary_key=True, autoincrement=False),
    Column("event_id", types.Id, nullable=False),
)
