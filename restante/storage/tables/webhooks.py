"""Tables for outbound webhooks: callbacks, signing secrets, challenges and delivery attempts."""

from __future__ import annotations

from sqlalchemy import Boolean, CheckConstraint, Column, Index, Integer, String, Text

from restante.storage import types

# One webhook endpoint of an agent, with its verification and delivery state.
callback = types.define_table(
    "restante_callback",
    Column("callback_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    Column("agent_id", types.Id, nullable=False),
    # The normalised URL, exactly as it is called.
    Column("url", types.ascii_text(2048), nullable=False),
    Column("mode", types.ascii_text(8), nullable=False),
    # A JSON list of project slugs. NULL means every project that the agent is granted.
    Column("projects", Text, nullable=True),
    Column("max_in_flight", Integer, nullable=False),
    Column("status", types.ascii_text(20), nullable=False),
    # Why an operator or the server set this status, if that needs an explanation.
    Column("status_reason", String(500), nullable=True),
    Column("created_at", types.Instant, nullable=False),
    Column("changed_at", types.Instant, nullable=False),
    Column("approved_at", types.Instant, nullable=True),
    # The current verification challenge. A late response to an older one is ignored.
    Column("challenge_id", types.Id, nullable=True),
    # The deadline of that challenge, or NULL once it has ended.
    Column("challenge_ends_at", types.Instant, nullable=True),
    # Why the last challenge failed.
    Column("challenge_reason", types.ascii_text(16), nullable=True),
    # The kind of network failure behind `unreachable`. It is stored only after approval.
    Column("challenge_cause", types.ascii_text(16), nullable=True),
    # When a challenge last succeeded.
    Column("challenged_at", types.Instant, nullable=True),
    Column("challenge_failures", Integer, nullable=False, server_default="0"),
    Column("challenge_failing_since", types.Instant, nullable=True),
    # When an active callback is challenged again.
    Column("challenge_due_at", types.Instant, nullable=True),
    # The next four columns describe the last successful challenge. The IP address itself is not
    # stored.
    Column("challenge_address_class", types.ascii_text(16), nullable=True),
    # A JSON list.
    Column("challenge_certificate_names", Text, nullable=True),
    Column("challenge_certificate_expires_at", types.Instant, nullable=True),
    Column("challenge_latency_ms", Integer, nullable=True),
    # When a relay should next check for events to deliver.
    Column("due_at", types.Instant, nullable=True),
    # Increases whenever a relay leases the callback, which fences the previous relay.
    Column("lease_generation", types.Number, nullable=False, server_default="0"),
    Column("failures", Integer, nullable=False, server_default="0"),
    Column("failing_since", types.Instant, nullable=True),
    # The number of consecutive events that the receiver rejected. They do not open the circuit.
    Column("rejections", Integer, nullable=False, server_default="0"),
    # The rate limit of test deliveries and manual retries: when its allowance is full again.
    Column("manual_limit_resets_at", types.Instant, nullable=True),
    # The state of the circuit breaker.
    Column("circuit", types.ascii_text(10), nullable=False, server_default="closed"),
    # The number of parallel deliveries in the next batch.
    Column("concurrency", Integer, nullable=False, server_default="1"),
    # The duration of the last delivery, successful or not.
    Column("last_duration_ms", Integer, nullable=True),
    Column("suspended_at", types.Instant, nullable=True),
    Column("delivered_at", types.Instant, nullable=True),
    # In notify mode, the inbox cursor of the last notification.
    Column("notified_cursor", types.Number, nullable=True),
    # Indexed for pruning.
    Column("removed_at", types.Instant, nullable=True, index=True),
    CheckConstraint("mode IN ('notify', 'deliver')", name="mode"),
    CheckConstraint(
        "status IN ('challenge_failed', 'pending_approval', 'active', 'suspended', 'rejected', 'removed')",
        name="status",
    ),
    CheckConstraint("(status = 'active') = (due_at IS NOT NULL)", name="active_has_timer"),
    CheckConstraint(
        "(status = 'active') = (challenge_due_at IS NOT NULL)", name="active_is_challenged"
    ),
    # Lists an agent's callbacks.
    Index(None, "agent_id", "callback_id"),
    # Lists a tenant's callbacks by status.
    Index(None, "tenant_id", "status", "callback_id"),
    # Finds callbacks for a relay to lease.
    Index(None, "due_at"),
    # Finds callbacks to challenge again.
    Index(None, "challenge_due_at"),
)

# One secret that signs a callback's requests. A callback has several during a rotation.
callback_secret = types.define_table(
    "restante_callback_secret",
    Column("secret_id", types.Id, primary_key=True),
    Column("callback_id", types.Id, nullable=False),
    Column("secret_encrypted", types.Blob, nullable=False),
    Column("created_at", types.Instant, nullable=False),
    # NULL for the newest secret.
    Column("signs_until", types.Instant, nullable=True),
    # Loads a callback's secrets.
    Index(None, "callback_id"),
    # Finds old secrets to prune.
    Index(None, "signs_until"),
)

# One challenge that was sent. The rate limit per host counts these rows.
callback_challenge = types.define_table(
    "restante_callback_challenge",
    Column("challenge_id", types.Id, primary_key=True),
    Column("callback_id", types.Id, nullable=False),
    Column("host_hash", types.Hash, nullable=False),
    Column("sent_at", types.Instant, nullable=False),
    # Counts the recent challenges to a host.
    Index(None, "host_hash", "sent_at"),
    # Finds rows to prune.
    Index(None, "sent_at"),
)

# One host that was challenged. The row is locked while its challenges are counted.
callback_host = types.define_table(
    "restante_callback_host",
    Column("host_hash", types.Hash, primary_key=True),
    Column("challenged_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "challenged_at"),
)

# One delivery attempt.
callback_attempt = types.define_table(
    "restante_callback_attempt",
    Column("attempt_id", types.Id, primary_key=True),
    Column("callback_id", types.Id, nullable=False),
    # NULL for a notification, which carries no event.
    Column("event_id", types.Id, nullable=True),
    Column("at", types.Instant, nullable=False),
    Column("outcome", types.ascii_text(24), nullable=False),
    # The HTTP status, or NULL if there was no response.
    Column("status", Integer, nullable=True),
    Column("duration_ms", Integer, nullable=False),
    Column("attempt", Integer, nullable=False),
    # When the next attempt is due.
    Column("next_at", types.Instant, nullable=True),
    Column("is_test", Boolean, nullable=False, server_default="0"),
    # The kind of network failure, if there was no response.
    Column("cause", types.ascii_text(16), nullable=True),
    # A JSON object. The values of signatures and of headers that derive from the event are null.
    Column("request_headers", Text, nullable=True),
    # Lists a callback's attempts.
    Index(None, "callback_id", "attempt_id"),
    # Finds rows to prune.
    Index(None, "at"),
)

# The start of the response to a failed attempt or a test delivery. It can repeat the payload.
callback_response = types.define_table(
    "restante_callback_response",
    Column("attempt_id", types.Id, primary_key=True),
    Column("callback_id", types.Id, nullable=False),
    Column("event_id", types.Id, nullable=True),
    # UTF-8 text.
    Column("excerpt", types.Blob, nullable=False),
    Column("expires_at", types.Instant, nullable=False),
    # Finds the rows to erase with an agent.
    Index(None, "callback_id"),
    # Finds the rows to erase with an event.
    Index(None, "event_id"),
    # Finds rows to prune.
    Index(None, "expires_at"),
)
