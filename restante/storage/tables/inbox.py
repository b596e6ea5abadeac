"""Tables for inboxes and their events.

Events are stored as live state, content, scheduled events and an archive. Three narrow tables
index the live state. The other tables hold ordering keys, presence, idempotency keys and supersede
keys.
"""

from __future__ import annotations

from sqlalchemy import (
    BigInteger,
    Boolean,
    CheckConstraint,
    Column,
    Index,
    Integer,
    SmallInteger,
    String,
    Text,
    text,
)

from restante.storage import types

# The state of one event in an inbox. The row is updated often, so large values are in
# event_content.
agent_inbox = types.define_table(
    "restante_agent_inbox",
    Column("recipient_id", types.Id, primary_key=True),
    Column("sequence_number", types.Number, primary_key=True, autoincrement=False),
    Column("event_id", types.Id, nullable=False, unique=True),
    Column("project_id", types.Id, nullable=False),
    # A number from the state machine in restante/lifecycle.py.
    Column("state", SmallInteger, nullable=False),
    # The negated priority, so that both columns of the claim order are ascending.
    Column("rank", SmallInteger, nullable=False),
    Column("payload_bytes", Integer, nullable=False),
    Column("max_attempts", SmallInteger, nullable=False),
    Column("attempts", SmallInteger, nullable=False, server_default="0"),
    Column("releases", SmallInteger, nullable=False, server_default="0"),
    # Increases with every claim. A settlement must name the current value.
    Column("claim_generation", types.Number, nullable=False, server_default="0"),
    # Identifies the claim request, so that a repeated request gets the same events.
    Column("claim_ref", types.Id, nullable=True),
    Column("consumer", String(128), nullable=True),
    # The start of the claim. A resumption moves it forward by the time without a lease.
    Column("claimed_at", types.Instant, nullable=True),
    Column("first_claimed_at", types.Instant, nullable=True),
    Column("claim_expires_at", types.Instant, nullable=True),
    # How the last claim ended (lifecycle.ClaimEnd).
    Column("claim_ended_by", SmallInteger, nullable=False, server_default="0"),
    # The hash of the ordering key.
    Column("key_hash", types.Hash, nullable=True),
    # The event's position among the events of its ordering key.
    Column("ordering_sequence", types.Number, nullable=True),
    # Set when the event becomes the head of its key. A claim's fence is fence_base +
    # claim_generation.
    Column("fence_base", BigInteger, nullable=True),
    Column("available_at", types.Instant, nullable=False),
    # The end of the delay after a release, a failed attempt or a question.
    Column("not_before", types.Instant, nullable=True),
    Column("expires_at", types.Instant, nullable=True),
    # The event's next timer: the end of its lease, the end of its delay, or its expiry.
    Column("due_at", types.Instant, nullable=True),
    # When the event was completed, was cancelled or expired.
    Column("finished_at", types.Instant, nullable=True),
    Column("cancel_requested", Boolean, nullable=False, server_default="0"),
    # A newer event with the same supersedes_key was published during the lease or the quarantine.
    Column("superseded", Boolean, nullable=False, server_default="0"),
    Column("redriven", Boolean, nullable=False, server_default="0"),
    # Set for assignments, which need an ack. Committing a cursor does not complete them.
    Column("claim_only", Boolean, nullable=False, server_default="0"),
    # Set for a message of an A2A task. The task follows the event's state.
    Column("has_task", Boolean, nullable=False, server_default="0"),
    # The last claim said that its worker resumes a lapsed lease.
    Column("resumable", Boolean, nullable=False, server_default="0"),
    # Copies of the envelope's type and its producer's name, for filters.
    Column("type", String(320), nullable=False, server_default=text("''")),
    Column("sender", String(320), nullable=False, server_default=text("''")),
    # Always set. It allows NULL because SQLite cannot add a required column without a default.
    Column("tenant_id", types.Id, nullable=True),
    # The number of questions since the last redrive, and the latest question (see inbox/asks.py).
    Column("asks", SmallInteger, nullable=False, server_default="0"),
    Column("question_id", types.Id, nullable=True),
    # The positions just before this one that were not completed when it became the head, if any.
    Column("ordering_gap", types.Number, nullable=True),
    CheckConstraint("state BETWEEN 1 AND 8", name="state"),
    CheckConstraint("(state = 4) = (claim_expires_at IS NOT NULL)", name="claimed_has_deadline"),
    CheckConstraint("(state = 4) = (consumer IS NOT NULL)", name="claimed_has_consumer"),
    CheckConstraint("state < 5 OR due_at IS NULL", name="ended_has_no_timer"),
    CheckConstraint("(state > 5) = (finished_at IS NOT NULL)", name="finished_has_time"),
    CheckConstraint("state <> 2 OR key_hash IS NOT NULL", name="waiting_has_key"),
    # Lists a tenant's newest events.
    Index(None, "tenant_id", "available_at", "event_id"),
    # No index has a column that changes. The next three tables take the place of such indexes, and
    # restante/inbox/indexes.py writes them.
)

# An event of agent_inbox that is neither claimed nor completed. The key is in claim order. Equality
# on its first three columns ensures that a claim locks only rows that it can take.
queue_entry = types.define_table(
    "restante_queue_entry",
    Column("recipient_id", types.Id, primary_key=True),
    Column("project_id", types.Id, primary_key=True),
    Column("state", SmallInteger, primary_key=True),
    Column("rank", SmallInteger, primary_key=True),
    Column("sequence_number", types.Number, primary_key=True),
)

# A claimed event of agent_inbox.
lease_entry = types.define_table(
    "restante_lease_entry",
    Column("recipient_id", types.Id, primary_key=True),
    # The end of the lease.
    Column("due_at", types.Instant, primary_key=True),
    Column("sequence_number", types.Number, primary_key=True),
    Column("project_id", types.Id, nullable=False),
    Column("rank", SmallInteger, nullable=False),
)

# A pending event of agent_inbox that has a delay or an expiry.
timer_entry = types.define_table(
    "restante_timer_entry",
    Column("recipient_id", types.Id, primary_key=True),
    Column("due_at", types.Instant, primary_key=True),
    Column("sequence_number", types.Number, primary_key=True),
    # Finds due timers across all inboxes, for maintenance.
    Index(None, "due_at"),
)

# The large values of one row of agent_inbox.
event_content = types.define_table(
    "restante_event_content",
    Column("recipient_id", types.Id, primary_key=True),
    Column("sequence_number", types.Number, primary_key=True, autoincrement=False),
    # The event's immutable fields, as the JSON object that the API returns.
    Column("envelope", types.Blob, nullable=False),
    # Internal options (envelope.Options), or NULL if all have their defaults.
    Column("options", types.Blob, nullable=True),
    # NULL once the event is completed.
    Column("payload", types.Blob, nullable=True),
    Column("result", types.Blob, nullable=True),
    Column("progress", types.Blob, nullable=True),
    # The payload of the event's latest question, and its outcome as a JSON object.
    Column("question", types.Blob, nullable=True),
    Column("answer", types.Blob, nullable=True),
)

# An event that is not available yet. It moves to agent_inbox, and gets its sequence number, when it
# is due. The columns mean the same as there.
scheduled_event = types.define_table(
    "restante_scheduled_event",
    Column("event_id", types.Id, primary_key=True),
    Column("recipient_id", types.Id, nullable=False),
    Column("project_id", types.Id, nullable=False),
    # 0 (scheduled) or 7 (cancelled).
    Column("state", SmallInteger, nullable=False),
    Column("rank", SmallInteger, nullable=False),
    Column("payload_bytes", Integer, nullable=False),
    Column("max_attempts", SmallInteger, nullable=False),
    Column("key_hash", types.Hash, nullable=True),
    Column("available_at", types.Instant, nullable=False),
    Column("expires_at", types.Instant, nullable=True),
    Column("due_at", types.Instant, nullable=True),
    Column("finished_at", types.Instant, nullable=True),
    Column("envelope", types.Blob, nullable=False),
    Column("options", types.Blob, nullable=True),
    Column("payload", types.Blob, nullable=False),
    # Its initial claim_generation. A restore raises it, because the event may have been claimed
    # after the backup.
    Column("first_generation", types.Number, nullable=False, server_default="0"),
    Column("type", String(320), nullable=False, server_default=text("''")),
    Column("sender", String(320), nullable=False, server_default=text("''")),
    Column("tenant_id", types.Id, nullable=True),
    CheckConstraint("state IN (0, 7)", name="state"),
    CheckConstraint("(state = 0) = (due_at IS NOT NULL)", name="scheduled_has_timer"),
    CheckConstraint("(state = 7) = (finished_at IS NOT NULL)", name="finished_has_time"),
    # Lists and counts the scheduled events of one inbox.
    Index(None, "recipient_id", "due_at", "event_id"),
    # Counts them in one project of an inbox, for max_pending.
    Index(None, "project_id", "recipient_id", "due_at"),
    # Lists the scheduled events of a tenant.
    Index(None, "tenant_id", "due_at", "event_id"),
    # Finds due events across all inboxes.
    Index(None, "due_at"),
    # Finds cancelled events to archive.
    Index(None, "finished_at"),
)

# A finished event that retention has removed from its inbox.
archived_event = types.define_table(
    "restante_archived_event",
    Column("event_id", types.Id, primary_key=True),
    Column("recipient_id", types.Id, nullable=False),
    # NULL if the event was cancelled while it was scheduled.
    Column("sequence_number", types.Number, nullable=True),
    Column("project_id", types.Id, nullable=False),
    Column("state", SmallInteger, nullable=False),
    Column("attempts", SmallInteger, nullable=False),
    Column("max_attempts", SmallInteger, nullable=False),
    Column("claim_generation", types.Number, nullable=False),
    Column("ordering_sequence", types.Number, nullable=True),
    Column("available_at", types.Instant, nullable=False),
    Column("first_claimed_at", types.Instant, nullable=True),
    Column("expires_at", types.Instant, nullable=True),
    Column("finished_at", types.Instant, nullable=False),
    Column("archived_at", types.Instant, nullable=False),
    Column("cancel_requested", Boolean, nullable=False, server_default="0"),
    Column("redriven", Boolean, nullable=False, server_default="0"),
    # "retention" if retention expired the event before it was settled.
    Column("reason", types.ascii_text(32), nullable=True),
    Column("envelope", types.Blob, nullable=False),
    Column("payload", types.Blob, nullable=True),
    Column("result", types.Blob, nullable=True),
    Column("progress", types.Blob, nullable=True),
    # The id of the new event, if this one was published again.
    Column("republished_as", types.Id, nullable=True),
    Column("type", String(320), nullable=False, server_default=text("''")),
    Column("sender", String(320), nullable=False, server_default=text("''")),
    CheckConstraint("state BETWEEN 6 AND 8", name="state"),
    # Lists the archive of one inbox.
    Index(None, "recipient_id", "sequence_number"),
    # Finds the events of one inbox to prune.
    Index(None, "recipient_id", "archived_at"),
)

# The payload of a completed event, in a project with keep_payload_seconds. Only operators read it.
kept_payload = types.define_table(
    "restante_kept_payload",
    Column("event_id", types.Id, primary_key=True),
    Column("recipient_id", types.Id, nullable=False),
    Column("payload", types.Blob, nullable=True),
    Column("expires_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# The `run` objects that an agent sent for an event, merged as JSON. Only operators read it.
event_run = types.define_table(
    "restante_event_run",
    Column("event_id", types.Id, primary_key=True),
    Column("claim_generation", BigInteger, nullable=False),
    Column("report", Text, nullable=False),
    # The claim of the latest report. Unlike the generation, it stays when a lease is resumed.
    Column("claim_ref", types.Id, nullable=True),
    # The part of the report's totals that earlier claims used, as JSON.
    Column("earlier", Text, nullable=True),
    Column("recipient_id", types.Id, nullable=True),
    # Adds up the cost of an agent's newest events.
    Index(None, "recipient_id", "event_id"),
)

# One event that the server built from another: a delivery report, or an amended,
# republished, resent or rerouted copy. Erasing follows these rows. A row stays as long as its event.
event_copy = types.define_table(
    "restante_event_copy",
    Column("event_id", types.Id, primary_key=True),
    Column("original_id", types.Id, nullable=False),
    # Finds the copies of an event.
    Index(None, "original_id"),
)

# One event that has a correlation id, or that follows up on a conversation (see `follow_ups`). It
# serves the lookup of events by that id.
event_correlation = types.define_table(
    "restante_event_correlation",
    Column("tenant_id", types.Id, primary_key=True),
    Column("correlation_hash", types.Hash, primary_key=True),
    Column("event_id", types.Id, primary_key=True),
    # For a follow-up, the ancestor that names its conversation. NULL for the event's own id.
    Column("root_id", types.Id, nullable=True),
    # Finds the rows of an event.
    Index(None, "event_id"),
)


# One agent's inbox. Publishers lock this row to assign sequence numbers in commit order.
inbox = types.define_table(
    "restante_inbox",
    Column("recipient_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    # Changes after a restore, which invalidates all cursors.
    Column("epoch", types.Id, nullable=False),
    # The last sequence number that was assigned.
    Column("head", types.Number, nullable=False, server_default="0"),
    # The numbers that restores have skipped. See restante/storage/numbering.py.
    Column("skips", Text, nullable=True),
    # Smaller cursors get a 410 response. Retention commits a new value before it removes rows.
    Column("oldest_cursor", types.Number, nullable=False, server_default="0"),
    # An upper bound of the pending and claimed events. It is recounted when it reaches max_pending.
    Column("unsettled_bound", types.Number, nullable=False, server_default="0"),
    # The number of events that were ever scheduled for this inbox. It only grows.
    Column("scheduled_total", types.Number, nullable=False, server_default="0"),
    # When the inbox last received an event.
    Column("changed_at", types.Instant, nullable=True),
    # The fences of new ordering keys start above this. A restore raises it.
    Column("fence_floor", types.Number, nullable=False, server_default="0"),
    # Increases when events are erased, so that the inbox's size is measured again.
    Column("erasures", types.Number, nullable=False, server_default="0"),
    # Set when the agent is removed. Publishers see it under their lock, so no event arrives later.
    Column("closed", Boolean, nullable=False, server_default="0"),
    CheckConstraint("oldest_cursor <= head", name="oldest_cursor_in_range"),
    # Lists a tenant's inboxes.
    Index(None, "tenant_id"),
)

# One ordering key in one project of an inbox. Only the key's head event can be claimed.
ordering_key = types.define_table(
    "restante_ordering_key",
    Column("recipient_id", types.Id, primary_key=True),
    Column("project_id", types.Id, primary_key=True),
    Column("key_hash", types.Hash, primary_key=True),
    # The sequence number of the head event, or NULL if the key has none.
    Column("head_sequence", types.Number, nullable=True),
    # The highest fence that earlier heads were given.
    Column("fence", types.Number, nullable=False, server_default="0"),
    # The last position that was assigned within this key.
    Column("ordering_sequence", types.Number, nullable=False, server_default="0"),
    # The highest position whose event was completed.
    Column("completed_sequence", types.Number, nullable=False, server_default="0"),
)

# An event that waits behind the head of its ordering key. Lock the key's row to change these rows.
blocked_event = types.define_table(
    "restante_blocked_event",
    Column("recipient_id", types.Id, primary_key=True),
    Column("project_id", types.Id, primary_key=True),
    Column("key_hash", types.Hash, primary_key=True),
    Column("ordering_sequence", types.Number, primary_key=True),
    Column("sequence_number", types.Number, nullable=False),
)

# When an agent was last seen. This is best effort, and a background job writes it.
presence = types.define_table(
    "restante_presence",
    Column("recipient_id", types.Id, primary_key=True),
    Column("last_seen_at", types.Instant, nullable=False),
    Column("tenant_id", types.Id, nullable=False),
    # The agent's first and last request since it last slept. A stream's heartbeats move only
    # last_seen_at, because the stream of a sleeping machine can look open for minutes.
    Column("woke_at", types.Instant, nullable=True),
    Column("requested_at", types.Instant, nullable=True),
    # Its last request to claim or settle.
    Column("polled_at", types.Instant, nullable=True),
)

# The outage that an agent has reported, until it next completes an event.
inbox_outage = types.define_table(
    "restante_inbox_outage",
    Column("recipient_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    # NULL if the agent is working, and the row only names a stuck event.
    Column("started_at", types.Instant, nullable=True),
    Column("reported_at", types.Instant, nullable=False),
    # The last event that kept reporting an outage while others succeeded. It may have ended since.
    Column("stuck_event_id", types.Id, nullable=True),
    # The text of the last report, or NULL if it was erased.
    Column("reason", String(500), nullable=True),
    # Lists a tenant's outages, longest first.
    Index(None, "tenant_id", "started_at"),
)


# The Idempotency-Key header of one request that committed.
idempotency_key = types.define_table(
    "restante_idempotency_key",
    Column("principal_id", types.Id, primary_key=True),
    Column("key_hash", types.Hash, primary_key=True),
    # Detects a key that is reused for a different request.
    Column("request_hash", types.Hash, nullable=False),
    # JSON: the ids that the request created, from which the response is rebuilt. Or see `lock_value`.
    Column("result_ids", types.Blob, nullable=False),
    # For a key of `reserve_if_later`, the latest time for which it was reserved.
    Column("created_at", types.Instant, nullable=False),
    Column("expires_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# The idempotency_key of one publication, per producer and recipient.
publication_key = types.define_table(
    "restante_publication_key",
    Column("producer_id", types.Id, primary_key=True),
    Column("recipient_id", types.Id, primary_key=True),
    Column("key_hash", types.Hash, primary_key=True),
    # Detects a key that is reused for a different publication.
    Column("body_hash", types.Hash, nullable=False),
    Column("event_id", types.Id, nullable=False),
    Column("expires_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# The claim_id of one claim that returned events. Those events have the same claim_ref.
claim_record = types.define_table(
    "restante_claim_record",
    Column("recipient_id", types.Id, primary_key=True),
    Column("claim_ref", types.Id, primary_key=True),
    Column("created_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "created_at"),
)

# One lease that expired, and whose attempt its holder can get back (see restante/inbox/lapses.py).
lease_lapse = types.define_table(
    "restante_lease_lapse",
    Column("event_id", types.Id, primary_key=True),
    Column("generation", types.Number, primary_key=True, autoincrement=False),
    Column("recipient_id", types.Id, nullable=False),
    Column("claim_ref", types.Id, nullable=False),
    Column("expired_at", types.Instant, nullable=False),
    # When the timer ran. The error that it recorded has the same time.
    Column("recorded_at", types.Instant, nullable=False),
    # Set while the lapse keeps its event in a quarantine that has not been reported.
    Column("report_at", types.Instant, nullable=True),
    # Set once the attempt was returned without a new lease. The row then only counts for the limit.
    Column("returned", Boolean, nullable=False, server_default="0"),
    # Finds the lapses of a claim.
    Index(None, "recipient_id", "claim_ref"),
    # Finds the quarantines to report.
    Index(None, "report_at"),
)

# One event that was published with a supersedes_key. Lock the inbox's row to use these rows. A row
# may outlive its event.
supersede_key = types.define_table(
    "restante_supersede_key",
    Column("recipient_id", types.Id, primary_key=True),
    Column("project_id", types.Id, primary_key=True),
    Column("key_hash", types.Hash, primary_key=True),
    Column("event_id", types.Id, primary_key=True),
    # The hash of the event's ordering key, whose row must be locked before the event's.
    Column("ordering_hash", types.Hash, nullable=True),
    Column("created_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "created_at"),
)
