"""Models for webhook callbacks: callbacks, signing secrets, challenges and delivery attempts."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import (
    CheckConstraint,
    ForeignKey,
    Index,
    String,
    Text,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.models.base import Model
from restante.models.types import Blob, Hash, Id, Number, ascii_text


class Callback(Model):
    """One webhook endpoint of an agent, with its verification and delivery state."""

    __tablename__ = "restante_callback"

    callback_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    agent_id: Mapped[bytes] = mapped_column(Id)
    url: Mapped[str] = mapped_column(ascii_text(2048))
    """The normalised URL, exactly as it is called."""
    mode: Mapped[str] = mapped_column(ascii_text(8))
    projects: Mapped[str | None] = mapped_column(Text)
    """A JSON list of project slugs. NULL means every project that the agent is granted."""
    max_in_flight: Mapped[int]
    status: Mapped[str] = mapped_column(ascii_text(20))
    status_reason: Mapped[str | None] = mapped_column(String(500))
    """Why a member or the server set this status, if that needs an explanation."""
    created_at: Mapped[datetime]
    changed_at: Mapped[datetime]
    approved_at: Mapped[datetime | None]
    challenge_id: Mapped[bytes | None] = mapped_column(Id)
    """The current verification challenge. A late response to an older one is ignored."""
    challenge_ends_at: Mapped[datetime | None]
    """The deadline of that challenge, or NULL once it has ended."""
    challenge_reason: Mapped[str | None] = mapped_column(ascii_text(16))
    """Why the last challenge failed."""
    challenge_cause: Mapped[str | None] = mapped_column(ascii_text(16))
    """The kind of network failure behind `unreachable`. It is stored only after approval."""
    challenged_at: Mapped[datetime | None]
    """When a challenge last succeeded."""
    challenge_failures: Mapped[int] = mapped_column(server_default="0")
    challenge_failing_since: Mapped[datetime | None]
    challenge_due_at: Mapped[datetime | None]
    """When an active callback is challenged again."""
    challenge_address_class: Mapped[str | None] = mapped_column(ascii_text(16))
    """The next four columns describe the last successful challenge.

    The IP address itself is not stored.
    """
    challenge_certificate_names: Mapped[str | None] = mapped_column(Text)
    """A JSON list."""
    challenge_certificate_expires_at: Mapped[datetime | None]
    challenge_latency_ms: Mapped[int | None]
    due_at: Mapped[datetime | None]
    """When a relay should next check for events to deliver."""
    lease_generation: Mapped[int] = mapped_column(Number, server_default="0")
    """Increases whenever a relay leases the callback, which fences the previous relay."""
    failures: Mapped[int] = mapped_column(server_default="0")
    failing_since: Mapped[datetime | None]
    rejections: Mapped[int] = mapped_column(server_default="0")
    """The number of consecutive events that the receiver rejected. They do not open the circuit."""
    manual_limit_resets_at: Mapped[datetime | None]
    """The rate limit of test deliveries and manual retries: when its allowance is full again."""
    circuit: Mapped[str] = mapped_column(ascii_text(10), server_default="closed")
    """The state of the circuit breaker."""
    concurrency: Mapped[int] = mapped_column(server_default="1")
    """The number of parallel deliveries in the next batch."""
    last_duration_ms: Mapped[int | None]
    """The duration of the last delivery, successful or not."""
    suspended_at: Mapped[datetime | None]
    delivered_at: Mapped[datetime | None]
    notified_cursor: Mapped[int | None] = mapped_column(Number)
    """In notify mode, the inbox cursor of the last notification."""
    removed_at: Mapped[datetime | None] = mapped_column(index=True)
    """Indexed for pruning."""

    __table_args__ = (
        CheckConstraint("mode IN ('notify', 'deliver')", name="mode"),
        CheckConstraint(
            "status IN ('challenge_failed', 'pending_approval', 'active', 'suspended', "
            "'rejected', 'removed')",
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


class CallbackSecret(Model):
    """One secret that signs a callback's requests. A callback has several during a rotation."""

    __tablename__ = "restante_callback_secret"

    secret_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    callback_id: Mapped[bytes] = mapped_column(Id)
    secret_encrypted: Mapped[bytes] = mapped_column(Blob)
    created_at: Mapped[datetime]
    signs_until: Mapped[datetime | None]
    """NULL for the newest secret."""

    __table_args__ = (
        # Loads a callback's secrets.
        Index(None, "callback_id"),
        # Finds old secrets to prune.
        Index(None, "signs_until"),
    )


class CallbackChallenge(Model):
    """One challenge that was sent. The rate limit per host counts these rows."""

    __tablename__ = "restante_callback_challenge"

    challenge_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    callback_id: Mapped[bytes] = mapped_column(Id)
    host_hash: Mapped[bytes] = mapped_column(Hash)
    sent_at: Mapped[datetime]

    __table_args__ = (
        # Counts the recent challenges to a host.
        Index(None, "host_hash", "sent_at"),
        # Finds rows to prune.
        Index(None, "sent_at"),
    )


class CallbackHost(Model):
    """One host that was challenged. The row is locked while its challenges are counted."""

    __tablename__ = "restante_callback_host"

    host_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    challenged_at: Mapped[datetime]

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "challenged_at"),
    )


class CallbackAttempt(Model):
    """One delivery attempt."""

    __tablename__ = "restante_callback_attempt"

    attempt_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    callback_id: Mapped[bytes] = mapped_column(Id)
    event_id: Mapped[bytes | None] = mapped_column(Id)
    """NULL for a notification, which carries no event."""
    at: Mapped[datetime]
    outcome: Mapped[str] = mapped_column(ascii_text(24))
    status: Mapped[int | None]
    """The HTTP status, or NULL if there was no response."""
    duration_ms: Mapped[int]
    attempt: Mapped[int]
    next_at: Mapped[datetime | None]
    """When the next attempt is due."""
    is_test: Mapped[bool] = mapped_column(server_default="0")
    cause: Mapped[str | None] = mapped_column(ascii_text(16))
    """The kind of network failure, if there was no response."""
    request_headers: Mapped[str | None] = mapped_column(Text)
    """A JSON object.

    The values of signatures and of headers that derive from the event are null.
    """

    __table_args__ = (
        # Lists a callback's attempts.
        Index(None, "callback_id", "attempt_id"),
        # Finds rows to prune.
        Index(None, "at"),
    )


class CallbackResponse(Model):
    """The start of the response to a failed attempt or a test delivery.

    It can repeat the payload.
    """

    __tablename__ = "restante_callback_response"

    attempt_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    callback_id: Mapped[bytes] = mapped_column(Id)
    event_id: Mapped[bytes | None] = mapped_column(Id)
    excerpt: Mapped[bytes] = mapped_column(Blob)
    """UTF-8 text."""
    expires_at: Mapped[datetime]

    __table_args__ = (
        # Finds the rows to erase with an agent.
        Index(None, "callback_id"),
        # Finds the rows to erase with an event.
        Index(None, "event_id"),
        # Finds rows to prune.
        Index(None, "expires_at"),
    )
