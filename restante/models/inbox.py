"""Models for inboxes and their events.

Events are stored as live state, content, scheduled events and an archive. Three narrow tables
index the live state. The other tables hold ordering keys, presence, idempotency keys and supersede
keys.
"""

from __future__ import annotations

from datetime import datetime
from enum import StrEnum, auto

from sqlalchemy import (
    BigInteger,
    CheckConstraint,
    Index,
    SmallInteger,
    String,
    Text,
    text,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.models.base import Model
from restante.models.types import Blob, Hash, Id, Number, ascii_text, enum_text


class InboxEvent(Model):
    """The state of one event in an inbox.

    The row is updated often, so large values are in event_content.
    """

    __tablename__ = "restante_agent_inbox"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    sequence_number: Mapped[int] = mapped_column(Number, primary_key=True, autoincrement=False)
    event_id: Mapped[bytes] = mapped_column(Id, unique=True)
    project_id: Mapped[bytes] = mapped_column(Id)
    state: Mapped[int] = mapped_column(SmallInteger)
    """A number from the state machine in restante/lifecycle.py."""
    rank: Mapped[int] = mapped_column(SmallInteger)
    """The negated priority, so that both columns of the claim order are ascending."""
    payload_bytes: Mapped[int]
    max_attempts: Mapped[int] = mapped_column(SmallInteger)
    attempts: Mapped[int] = mapped_column(SmallInteger, server_default="0")
    releases: Mapped[int] = mapped_column(SmallInteger, server_default="0")
    claim_generation: Mapped[int] = mapped_column(Number, server_default="0")
    """Increases with every claim. A settlement must name the current value."""
    claim_ref: Mapped[bytes | None] = mapped_column(Id)
    """Identifies the claim request, so that a repeated request gets the same events."""
    consumer: Mapped[str | None] = mapped_column(String(128))
    claimed_at: Mapped[datetime | None]
    """The start of the claim. A resumption moves it forward by the time without a lease."""
    first_claimed_at: Mapped[datetime | None]
    claim_expires_at: Mapped[datetime | None]
    claim_ended_by: Mapped[int] = mapped_column(SmallInteger, server_default="0")
    """How the last claim ended (lifecycle.ClaimEnd)."""
    key_hash: Mapped[bytes | None] = mapped_column(Hash)
    """The hash of the ordering key."""
    ordering_sequence: Mapped[int | None] = mapped_column(Number)
    """The event's position among the events of its ordering key."""
    fence_base: Mapped[int | None] = mapped_column(BigInteger)
    """Set when the event becomes the head of its key.

    A claim's fence is fence_base + claim_generation.
    """
    available_at: Mapped[datetime]
    not_before: Mapped[datetime | None]
    """The end of the delay after a release, a failed attempt or a question."""
    expires_at: Mapped[datetime | None]
    due_at: Mapped[datetime | None]
    """The event's next timer: the end of its lease, the end of its delay, or its expiry."""
    finished_at: Mapped[datetime | None]
    """When the event was completed, was cancelled or expired."""
    cancel_requested: Mapped[bool] = mapped_column(server_default="0")
    superseded: Mapped[bool] = mapped_column(server_default="0")
    """A newer event with the same supersedes_key was published during the lease or the quarantine.
    """
    redriven: Mapped[bool] = mapped_column(server_default="0")
    is_assignment: Mapped[bool] = mapped_column("claim_only", server_default="0")
    """Set for assignments, which need an ack. Committing a cursor does not complete them.

    `__table__` and the rows that are selected from it use the column's name, `claim_only`.
    """
    has_task: Mapped[bool] = mapped_column(server_default="0")
    """Set for a message of an A2A task. The task follows the event's state."""
    resumable: Mapped[bool] = mapped_column(server_default="0")
    """The last claim said that its worker resumes a lapsed lease."""
    type: Mapped[str] = mapped_column(String(320), server_default=text("''"))
    """Copies of the envelope's type and its producer's name, for filters."""
    sender: Mapped[str] = mapped_column(String(320), server_default=text("''"))
    tenant_id: Mapped[bytes | None] = mapped_column(Id)
    """Always set. It allows NULL because SQLite cannot add a required column without a default."""
    asks: Mapped[int] = mapped_column(SmallInteger, server_default="0")
    """The number of questions since the last redrive, and the latest question (see saved_questions.py).
    """
    question_id: Mapped[bytes | None] = mapped_column(Id)
    ordering_gap: Mapped[int | None] = mapped_column(Number)
    """The positions just before this one that were not completed when it became the head, if any.
    """
    waiting_since: Mapped[datetime | None]
    """The time from which the event can become overdue, if that is later than available_at.

    It is the end of a delay that the handler chose, an answer, a redrive, a progress report or a
    finished step.
    """
    steps: Mapped[int] = mapped_column(SmallInteger, server_default="0")
    """The number of saved steps, and the sum of `size` over the event's rows of event_step."""
    step_bytes: Mapped[int] = mapped_column(server_default="0")
    forgiven_attempts: Mapped[int] = mapped_column(SmallInteger, server_default="0")
    """The failed attempts since the last redrive that progress has removed from `attempts`."""

    __table_args__ = (
        CheckConstraint("state BETWEEN 1 AND 8", name="state"),
        CheckConstraint(
            "(state = 4) = (claim_expires_at IS NOT NULL)", name="claimed_has_deadline"
        ),
        CheckConstraint("(state = 4) = (consumer IS NOT NULL)", name="claimed_has_consumer"),
        CheckConstraint("state < 5 OR due_at IS NULL", name="ended_has_no_timer"),
        CheckConstraint("(state > 5) = (finished_at IS NOT NULL)", name="finished_has_time"),
        CheckConstraint("state <> 2 OR key_hash IS NOT NULL", name="waiting_has_key"),
        # Lists a tenant's newest events.
        Index(None, "tenant_id", "available_at", "event_id"),
        # No index has a column that changes. The next three tables take the place of such indexes, and
        # restante/inbox/events/indexes.py writes them.
    )


class QueueEntry(Model):
    """An event of agent_inbox that is neither claimed nor completed.

    The key is in claim order. Equality on its first three columns ensures that a claim locks only
    rows that it can take.
    """

    __tablename__ = "restante_queue_entry"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    project_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    state: Mapped[int] = mapped_column(SmallInteger, primary_key=True)
    rank: Mapped[int] = mapped_column(SmallInteger, primary_key=True)
    sequence_number: Mapped[int] = mapped_column(Number, primary_key=True)


class LeaseEntry(Model):
    """A claimed event of agent_inbox."""

    __tablename__ = "restante_lease_entry"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    due_at: Mapped[datetime] = mapped_column(primary_key=True)
    """The end of the lease."""
    sequence_number: Mapped[int] = mapped_column(Number, primary_key=True)
    project_id: Mapped[bytes] = mapped_column(Id)
    rank: Mapped[int] = mapped_column(SmallInteger)


class TimerEntry(Model):
    """A pending event of agent_inbox that has a delay or an expiry."""

    __tablename__ = "restante_timer_entry"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    due_at: Mapped[datetime] = mapped_column(primary_key=True)
    sequence_number: Mapped[int] = mapped_column(Number, primary_key=True)

    __table_args__ = (
        # Finds due timers across all inboxes, for maintenance.
        Index(None, "due_at"),
    )


class EventContent(Model):
    """The large values of one row of agent_inbox."""

    __tablename__ = "restante_event_content"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    sequence_number: Mapped[int] = mapped_column(Number, primary_key=True, autoincrement=False)
    envelope: Mapped[bytes] = mapped_column(Blob)
    """The event's immutable fields, as the JSON object that the API returns."""
    options: Mapped[bytes | None] = mapped_column(Blob)
    """Internal options (envelope.Options), or NULL if all have their defaults."""
    payload: Mapped[bytes | None] = mapped_column(Blob)
    """NULL once the event is completed."""
    result: Mapped[bytes | None] = mapped_column(Blob)
    progress: Mapped[bytes | None] = mapped_column(Blob)


class EventStep(Model):
    """A finished step, a failure record or a question of an event's handler (see events/steps.py)."""

    __tablename__ = "restante_event_step"

    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    name_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    """The hash of the kind and the name, so a step and a question can have the same name."""
    name: Mapped[str] = mapped_column(String(100))
    number: Mapped[int] = mapped_column(SmallInteger)
    """The number of steps that the event had once this row was saved."""
    size: Mapped[int]
    """The bytes that `question`, `result` and `enclosing_steps` count for."""
    saved_at: Mapped[datetime]
    generation: Mapped[int] = mapped_column(Number)
    consumer: Mapped[str | None] = mapped_column(String(128))
    question_id: Mapped[bytes | None] = mapped_column(Id)
    """NULL for a step, like the next three columns."""
    addressee: Mapped[str | None] = mapped_column(String(190))
    """The recipient's name or ID, as the asker gave it."""
    asked_in: Mapped[str | None] = mapped_column(String(100))
    """The name of the step whose function asked."""
    question: Mapped[bytes | None] = mapped_column(Blob)
    """The question's payload."""
    result: Mapped[bytes | None] = mapped_column(Blob)
    """The step's result, or the question's outcome as a JSON object. NULL until it has one."""
    enclosing_steps: Mapped[bytes | None] = mapped_column(Blob)
    """The names of all steps around a question as a JSON array, if the asker gave them."""


class ScheduledEvent(Model):
    """An event that is not available yet.

    It moves to agent_inbox, and gets its sequence number, when it is due. The columns mean the same
    as there.
    """

    __tablename__ = "restante_scheduled_event"

    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    recipient_id: Mapped[bytes] = mapped_column(Id)
    project_id: Mapped[bytes] = mapped_column(Id)
    state: Mapped[int] = mapped_column(SmallInteger)
    """0 (scheduled) or 7 (cancelled)."""
    rank: Mapped[int] = mapped_column(SmallInteger)
    payload_bytes: Mapped[int]
    max_attempts: Mapped[int] = mapped_column(SmallInteger)
    key_hash: Mapped[bytes | None] = mapped_column(Hash)
    available_at: Mapped[datetime]
    expires_at: Mapped[datetime | None]
    due_at: Mapped[datetime | None]
    finished_at: Mapped[datetime | None]
    envelope: Mapped[bytes] = mapped_column(Blob)
    options: Mapped[bytes | None] = mapped_column(Blob)
    payload: Mapped[bytes] = mapped_column(Blob)
    first_generation: Mapped[int] = mapped_column(Number, server_default="0")
    """Its initial claim_generation.

    A restore raises it, because the event may have been claimed after the backup.
    """
    type: Mapped[str] = mapped_column(String(320), server_default=text("''"))
    sender: Mapped[str] = mapped_column(String(320), server_default=text("''"))
    tenant_id: Mapped[bytes | None] = mapped_column(Id)

    __table_args__ = (
        CheckConstraint("state IN (0, 7)", name="state"),
        CheckConstraint("(state = 0) = (due_at IS NOT NULL)", name="scheduled_has_timer"),
        CheckConstraint("(state = 7) = (finished_at IS NOT NULL)", name="finished_has_time"),
        # Lists and counts the scheduled events of one inbox.
        Index(None, "recipient_id", "due_at", "event_id"),
        # Counts them in one project of an inbox, for max_pending.
        Index(None, "project_id", "recipient_id", "due_at"),
        # Finds the due events of an ordering key.
        Index(
            "ix_restante_scheduled_event_ordering_key",
            *("key_hash", "recipient_id", "project_id", "due_at", "event_id"),
        ),
        # Lists the scheduled events of a tenant.
        Index(None, "tenant_id", "due_at", "event_id"),
        # Finds due events across all inboxes.
        Index(None, "due_at"),
        # Finds cancelled events to archive.
        Index(None, "finished_at"),
    )


class ArchivedEvent(Model):
    """A finished event that retention has removed from its inbox."""

    __tablename__ = "restante_archived_event"

    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    recipient_id: Mapped[bytes] = mapped_column(Id)
    sequence_number: Mapped[int | None] = mapped_column(Number)
    """NULL if the event was cancelled while it was scheduled."""
    project_id: Mapped[bytes] = mapped_column(Id)
    state: Mapped[int] = mapped_column(SmallInteger)
    attempts: Mapped[int] = mapped_column(SmallInteger)
    max_attempts: Mapped[int] = mapped_column(SmallInteger)
    claim_generation: Mapped[int] = mapped_column(Number)
    ordering_sequence: Mapped[int | None] = mapped_column(Number)
    available_at: Mapped[datetime]
    first_claimed_at: Mapped[datetime | None]
    expires_at: Mapped[datetime | None]
    finished_at: Mapped[datetime]
    archived_at: Mapped[datetime]
    cancel_requested: Mapped[bool] = mapped_column(server_default="0")
    redriven: Mapped[bool] = mapped_column(server_default="0")
    reason: Mapped[str | None] = mapped_column(ascii_text(32))
    """"retention" if retention expired the event before it was settled."""
    envelope: Mapped[bytes] = mapped_column(Blob)
    payload: Mapped[bytes | None] = mapped_column(Blob)
    result: Mapped[bytes | None] = mapped_column(Blob)
    progress: Mapped[bytes | None] = mapped_column(Blob)
    republished_as: Mapped[bytes | None] = mapped_column(Id)
    """The id of the new event, if this one was published again."""
    type: Mapped[str] = mapped_column(String(320), server_default=text("''"))
    sender: Mapped[str] = mapped_column(String(320), server_default=text("''"))

    __table_args__ = (
        CheckConstraint("state BETWEEN 6 AND 8", name="state"),
        # Lists the archive of one inbox.
        Index(None, "recipient_id", "sequence_number"),
        # Finds the events of one inbox to prune.
        Index(None, "recipient_id", "archived_at"),
    )


class KeptPayload(Model):
    """The payload of a completed event, in a project with keep_payload_seconds.

    Only members read it. The results in event_step stay as long as this row.
    """

    __tablename__ = "restante_kept_payload"

    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    recipient_id: Mapped[bytes] = mapped_column(Id)
    payload: Mapped[bytes | None] = mapped_column(Blob)
    expires_at: Mapped[datetime]

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class EventRun(Model):
    """The `run` objects that an agent sent for an event, merged as JSON. Only members read it."""

    __tablename__ = "restante_event_run"

    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    claim_generation: Mapped[int] = mapped_column(BigInteger)
    report: Mapped[str] = mapped_column(Text)
    claim_ref: Mapped[bytes | None] = mapped_column(Id)
    """The claim of the latest report. Unlike the generation, it stays when a lease is resumed."""
    earlier: Mapped[str | None] = mapped_column(Text)
    """The part of the report's totals that earlier claims used, as JSON."""


class EventCopy(Model):
    """One event that the server built from another.

    It is a delivery report, or an amended, republished, resent or rerouted copy.
    Erasing follows these rows. A row stays as long as its event.
    """

    __tablename__ = "restante_event_copy"

    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    original_id: Mapped[bytes] = mapped_column(Id)

    __table_args__ = (
        # Finds the copies of an event.
        Index(None, "original_id"),
    )


class EventCorrelation(Model):
    """One event that has a correlation id, or that follows up on a conversation (see `follow_ups`).

    It serves the lookup of events by that id.
    """

    __tablename__ = "restante_event_correlation"

    tenant_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    correlation_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    root_id: Mapped[bytes | None] = mapped_column(Id)
    """For a follow-up, the ancestor that names its conversation. NULL for the event's own id."""

    __table_args__ = (
        # Finds the rows of an event.
        Index(None, "event_id"),
    )


class Inbox(Model):
    """One agent's inbox. Publishers lock this row to assign sequence numbers in commit order."""

    __tablename__ = "restante_inbox"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id)
    epoch: Mapped[bytes] = mapped_column(Id)
    """Changes after a restore, which invalidates all cursors."""
    head: Mapped[int] = mapped_column(Number, server_default="0")
    """The last sequence number that was assigned."""
    skips: Mapped[str | None] = mapped_column(Text)
    """The numbers that restores have skipped. See restante/storage/numbering.py."""
    oldest_cursor: Mapped[int] = mapped_column(Number, server_default="0")
    """Smaller cursors get a 410 response. Retention commits a new value before it removes rows."""
    unsettled_bound: Mapped[int] = mapped_column(Number, server_default="0")
    """An upper bound of the pending and claimed events.

    It is recounted when it reaches max_pending.
    """
    scheduled_total: Mapped[int] = mapped_column(Number, server_default="0")
    """The number of events that were ever scheduled for this inbox. It only grows."""
    next_scheduled_at: Mapped[datetime | None]
    """No scheduled event is due before this time. NULL means that the inbox has none."""
    changed_at: Mapped[datetime | None]
    """When the inbox last received an event."""
    fence_floor: Mapped[int] = mapped_column(Number, server_default="0")
    """The fences of new ordering keys start above this. A restore raises it."""
    erasures: Mapped[int] = mapped_column(Number, server_default="0")
    """Increases when events are erased, so that the inbox's size is measured again."""
    closed: Mapped[bool] = mapped_column(server_default="0")
    """Set when the agent is removed.

    Publishers see it under their lock, so no event arrives later.
    """

    __table_args__ = (
        CheckConstraint("oldest_cursor <= head", name="oldest_cursor_in_range"),
        # Lists a tenant's inboxes.
        Index(None, "tenant_id"),
    )


class OrderingKey(Model):
    """One ordering key in one project of an inbox. Only the key's head event can be claimed."""

    __tablename__ = "restante_ordering_key"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    project_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    key_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    head_sequence: Mapped[int | None] = mapped_column(Number)
    """The sequence number of the head event, or NULL if the key has none."""
    fence: Mapped[int] = mapped_column(Number, server_default="0")
    """The highest fence that earlier heads were given."""
    ordering_sequence: Mapped[int] = mapped_column(Number, server_default="0")
    """The last position that was assigned within this key."""
    completed_sequence: Mapped[int] = mapped_column(Number, server_default="0")
    """The highest position whose event was completed."""


class BlockedEvent(Model):
    """An event that waits behind the head of its ordering key.

    Lock the key's row to change these rows.
    """

    __tablename__ = "restante_blocked_event"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    project_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    key_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    ordering_sequence: Mapped[int] = mapped_column(Number, primary_key=True)
    sequence_number: Mapped[int] = mapped_column(Number)


class Presence(Model):
    """When an agent or a service was last seen. A background job writes this, as a best effort."""

    __tablename__ = "restante_presence"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    last_seen_at: Mapped[datetime]
    tenant_id: Mapped[bytes] = mapped_column(Id)
    woke_at: Mapped[datetime | None]
    """The agent's first and last request since it last slept.

    A stream's heartbeats move only last_seen_at, because the stream of a sleeping machine can look
    open for minutes.
    """
    requested_at: Mapped[datetime | None]
    polled_at: Mapped[datetime | None]
    """Its last successful request to claim or settle. Unlike the others, this time is exact."""
    refused_at: Mapped[datetime | None]
    """Its last refused publish, with its idempotency key and its error."""
    refused_key: Mapped[str | None] = mapped_column(String(500))
    refused_error: Mapped[str | None] = mapped_column(String(500))
    refused_minutes: Mapped[int] = mapped_column(SmallInteger, server_default="0")
    """Bit n is set if a publish was refused n minutes before the minute of refused_at.

    Rate limits set no bit.
    """

    __table_args__ = (
        # Finds the senders whose publishes are being refused.
        Index(None, "refused_at"),
    )


class RefusalCause(StrEnum):
    """Why the server has refused an agent or a service. Each cause has its own remedy."""

    REVOKED_SECRET = auto()
    REVOKED_KEY = auto()
    REVOKED_TOKEN = auto()
    ENDED_LOGIN = auto()
    ASSERTION = auto()
    UNSIGNED = auto()
    CLOCK = auto()
    SIGNATURE = auto()
    SCOPE = auto()


class AgentRefusal(Model):
    """The last time that the server refused an agent or a service.

    A later `ended_at` ends it, and so does an agent's later `Presence.polled_at`.
    """

    __tablename__ = "restante_agent_refusal"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id)
    refused_at: Mapped[datetime]
    cause: Mapped[RefusalCause] = mapped_column(enum_text(RefusalCause, 24))
    detail: Mapped[str] = mapped_column(String(500))
    """The missing scopes or the server's error, or an empty string. It can quote the request."""
    ended_at: Mapped[datetime | None]
    """The last time that a successful request or a grant removed the cause."""

    __table_args__ = (
        # Lists a tenant's refused clients.
        Index(None, "tenant_id"),
    )


class InboxOutage(Model):
    """The outage that an agent has reported, until it next completes an event."""

    __tablename__ = "restante_inbox_outage"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id)
    started_at: Mapped[datetime | None]
    """NULL if the agent is working, and the row only names a stuck event."""
    reported_at: Mapped[datetime]
    stuck_event_id: Mapped[bytes | None] = mapped_column(Id)
    """The last event that kept reporting an outage while others succeeded.

    It may have ended since.
    """
    reason: Mapped[str | None] = mapped_column(String(500))
    """The text of the last report, or NULL if it was erased."""

    __table_args__ = (
        # Lists a tenant's outages, longest first.
        Index(None, "tenant_id", "started_at"),
    )


class IdempotencyKey(Model):
    """The Idempotency-Key header of one request that committed."""

    __tablename__ = "restante_idempotency_key"

    principal_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    key_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    request_hash: Mapped[bytes] = mapped_column(Hash)
    """Detects a key that is reused for a different request."""
    result_ids: Mapped[bytes] = mapped_column(Blob)
    """JSON: the ids that the request created, from which the response is rebuilt.

    Or see `lock_value`.
    """
    created_at: Mapped[datetime]
    """For a key of `reserve_if_later`, the latest time for which it was reserved."""
    expires_at: Mapped[datetime]

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class PublicationKey(Model):
    """The idempotency_key of one publication, per producer and recipient."""

    __tablename__ = "restante_publication_key"

    producer_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    key_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    body_hash: Mapped[bytes] = mapped_column(Hash)
    """Detects a key that is reused for a different publication."""
    event_id: Mapped[bytes] = mapped_column(Id)
    expires_at: Mapped[datetime]

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class ClaimRecord(Model):
    """The claim_id of one claim that returned events. Those events have the same claim_ref."""

    __tablename__ = "restante_claim_record"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    claim_ref: Mapped[bytes] = mapped_column(Id, primary_key=True)
    created_at: Mapped[datetime]

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "created_at"),
    )


class LeaseLapse(Model):
    """One lease that expired or ended in a crash (see `events.lapses`)."""

    __tablename__ = "restante_lease_lapse"

    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    generation: Mapped[int] = mapped_column(Number, primary_key=True, autoincrement=False)
    recipient_id: Mapped[bytes] = mapped_column(Id)
    claim_ref: Mapped[bytes] = mapped_column(Id)
    expired_at: Mapped[datetime]
    recorded_at: Mapped[datetime]
    """When the timer ran. The error that it recorded has the same time."""
    report_at: Mapped[datetime | None]
    """Set while the lapse keeps its event in a quarantine that has not been reported."""
    returned: Mapped[bool] = mapped_column(server_default="0")
    """Set once the attempt was returned without a new lease.

    The row then only counts for the limit.
    """

    __table_args__ = (
        # Finds the lapses of a claim.
        Index(None, "recipient_id", "claim_ref"),
        # Finds the quarantines to report.
        Index(None, "report_at"),
    )


class SupersedeKey(Model):
    """One event that was published with a supersedes_key.

    Lock the inbox's row to use these rows. A row may outlive its event.
    """

    __tablename__ = "restante_supersede_key"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    project_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    key_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    ordering_hash: Mapped[bytes | None] = mapped_column(Hash)
    """The hash of the event's ordering key, whose row must be locked before the event's."""
    created_at: Mapped[datetime]

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "created_at"),
    )


class EventFailure(Model):
    """The latest failure of one event."""

    __tablename__ = "restante_event_failure"

    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id)
    recipient_id: Mapped[bytes] = mapped_column(Id)
    project_id: Mapped[bytes] = mapped_column(Id)
    code: Mapped[str] = mapped_column(String(128))
    message: Mapped[str] = mapped_column(String(2000))
    outcome: Mapped[str] = mapped_column(ascii_text(8))
    """The status of the attempt's side effect: none, unknown or failed."""
    failed_at: Mapped[datetime]
    attempt: Mapped[int] = mapped_column(SmallInteger)
    failure_signature: Mapped[str] = mapped_column(ascii_text(64))
    """Groups failures that have the same cause."""
    quarantined_at: Mapped[datetime | None]
    """This column and the next are set only while the event is in quarantine."""
    quarantine_reason: Mapped[str | None] = mapped_column(ascii_text(32))
    superseded_by: Mapped[bytes | None] = mapped_column(Id)
    """The event that took over the work. A superseded event cannot be redriven."""
    trace: Mapped[str | None] = mapped_column(Text)
    """The stack trace. The sender must never see it, so only `reporting.events.event_detail` reads it."""

    __table_args__ = (
        # Each index lists the quarantine in order of arrival: unfiltered, by cause, inbox, project or
        # reason.
        Index(
            "ix_restante_event_failure_by_time", "tenant_id", "quarantined_at", "failure_signature"
        ),
        Index(
            "ix_restante_event_failure_by_signature",
            "tenant_id",
            "failure_signature",
            "quarantined_at",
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


class EventHistory(Model):
    """One entry in an event's timeline, such as a release, an expired lease or a redrive."""

    __tablename__ = "restante_event_history"

    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    entry_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    at: Mapped[datetime]
    kind: Mapped[str] = mapped_column(ascii_text(24))
    generation: Mapped[int] = mapped_column(Number)
    """The event's claim_generation at that time."""
    consumer: Mapped[str | None] = mapped_column(String(128))
    actor: Mapped[str | None] = mapped_column(ascii_text(64))
    reason: Mapped[str | None] = mapped_column(Text)
    outcome: Mapped[str | None] = mapped_column(String(8))
    """The side effect of a failed attempt, and another system's ID for it."""
    reference: Mapped[str | None] = mapped_column(String(255))
