"""Models for callbacks, signing secrets, challenges and delivery attempts."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from sqlalchemy import CheckConstraint, Float, ForeignKey, Index, String, Text
from sqlalchemy.orm import Mapped, mapped_column, relationship

from restante.ids import Prefix
from restante.models.accounts import Client
from restante.models.base import Model, Resource
from restante.models.types import Blob, Hash, Id, Number, ascii_text, enum_text, json_list, not_null


class CallbackStatus(StrEnum):
    """A callback's status. Only an active callback receives anything other than challenges."""

    CHALLENGE_FAILED = "challenge_failed"  # Also the status before the first challenge passes.
    PENDING_APPROVAL = "pending_approval"
    ACTIVE = "active"
    SUSPENDED = "suspended"
    REJECTED = "rejected"
    REMOVED = "removed"


class CallbackMode(StrEnum):
    """Whether a callback is only notified that events are waiting, or receives the events."""

    NOTIFY = "notify"
    DELIVER = "deliver"


class AddressClass(StrEnum):
    """The kind of IP address that answered a challenge. The address itself is not disclosed."""

    PUBLIC_IPV4 = "public_ipv4"
    PUBLIC_IPV6 = "public_ipv6"
    ALLOWED = "allowed"  # Allowed by RESTANTE_EGRESS_ALLOW.


class NetworkCause(StrEnum):
    """Why a request got no response. It never names an address or the rule that blocked it."""

    BLOCKED = "blocked"
    LOOKUP = "lookup"
    CONNECT = "connect"
    TLS = "tls"
    TLS_EXPIRED = "tls_expired"
    TIMEOUT = "timeout"
    PROTOCOL = "protocol"
    SHUTDOWN = "shutdown"  # The server stopped while the request was open.


class Circuit(StrEnum):
    """The state of a callback's circuit breaker."""

    CLOSED = "closed"  # Deliveries are sent normally.
    OPEN = "open"  # The callback is paused until its endpoint passes a challenge.
    HALF_OPEN = "half_open"  # The endpoint has passed, but has not answered a delivery yet.


class DeliveryOutcome(StrEnum):
    """The outcome of a delivery. `restante.callbacks.delivery.rules` decides on it."""

    DELIVERED = "delivered"  # 2xx
    ACCEPTED = "accepted"  # 202: the receiver settles the event later
    RELEASED = "released"  # the receiver returned the event to the inbox, without an error
    GONE = "gone"  # 410: the callback is suspended
    USES_ATTEMPT = "refused"  # a failure that counts against the event, such as a handler's error
    USES_NO_ATTEMPT = "failed"  # a failure of the whole endpoint, such as a 503
    BLOCKED = "blocked"  # the URL is not allowed any more

    @property
    def is_success(self) -> bool:
        """Return whether the receiver handled the request without an error."""
        return self in (
            DeliveryOutcome.DELIVERED,
            DeliveryOutcome.ACCEPTED,
            DeliveryOutcome.RELEASED,
        )


@dataclass(frozen=True, slots=True)
class VerifiedEndpoint:
    """The endpoint that passed the last challenge. `latency_ms` covers the whole request."""

    address: AddressClass
    certificate_names: tuple[str, ...]
    certificate_expires_at: datetime | None
    latency_ms: int


class Callback(Resource):
    """One webhook endpoint of an agent, with its verification and delivery state."""

    __tablename__ = "restante_callback"
    prefix = Prefix.CALLBACK

    callback_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    agent_id: Mapped[bytes] = mapped_column(Id)
    url: Mapped[str] = mapped_column(ascii_text(2048))
    """The normalised URL, exactly as it is called."""
    mode: Mapped[CallbackMode] = mapped_column(enum_text(CallbackMode, 8))
    projects: Mapped[tuple[str, ...] | None] = mapped_column(json_list())
    """Project slugs. NULL means every project that the agent is granted."""
    max_in_flight: Mapped[int]
    timeout_seconds: Mapped[int] = mapped_column(default=60, server_default="60")
    """How long the endpoint may work on one delivery."""
    header_names: Mapped[tuple[str, ...]] = mapped_column(
        json_list(if_null=()), nullable=True, default=()
    )
    headers_encrypted: Mapped[bytes | None] = mapped_column(Blob)
    """A JSON object with the headers for the endpoint's gateway."""
    status: Mapped[CallbackStatus] = mapped_column(enum_text(CallbackStatus, 20))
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
    challenge_cause: Mapped[NetworkCause | None] = mapped_column(enum_text(NetworkCause, 16))
    """The kind of network failure behind `unreachable`. Only tenant admins may see it."""
    challenge_detail: Mapped[str | None] = mapped_column(String(500))
    """The exact failure, if the operator has allowed the destination by name. The agent sees it."""
    challenged_at: Mapped[datetime | None]
    """When a challenge last succeeded."""
    challenge_due_at: Mapped[datetime | None]
    """When an active callback is challenged again."""
    challenge_address_class: Mapped[AddressClass | None] = mapped_column(
        enum_text(AddressClass, 16)
    )
    """The next four columns describe the last successful challenge.

    The IP address itself is not stored.
    """
    challenge_certificate_names: Mapped[tuple[str, ...]] = mapped_column(
        json_list(if_null=()), nullable=True, default=()
    )
    challenge_certificate_expires_at: Mapped[datetime | None]
    challenge_latency_ms: Mapped[int | None]
    due_at: Mapped[datetime | None]
    """When the callback can be leased: at the end of its current lease or of its pause."""
    lease_generation: Mapped[int] = mapped_column(Number, default=0, server_default="0")
    """Increases whenever a lease starts or ends, which fences the previous holder."""
    failures: Mapped[int] = mapped_column(default=0, server_default="0")
    """How often in a row the callback has had to wait, because it was paused or slowed down."""
    failing_since: Mapped[datetime | None]
    retry_at: Mapped[datetime | None]
    """When that wait ends."""
    manual_limit_resets_at: Mapped[datetime | None]
    """The rate limit of test deliveries and manual retries: when its allowance is full again."""
    circuit: Mapped[Circuit] = mapped_column(
        enum_text(Circuit, 10), default=Circuit.CLOSED, server_default="closed"
    )
    """The state of the circuit breaker."""
    reduced_limit: Mapped[float | None] = mapped_column(Float(53))
    """The limit on open requests while it is below `max_in_flight`."""
    timed_out_at: Mapped[datetime | None]
    """When a request last timed out, and the endpoint then failed a challenge."""
    last_duration_ms: Mapped[int | None]
    """The duration of the last delivery, successful or not."""
    sends_outcome_header: Mapped[bool] = mapped_column(default=False, server_default="0")
    """Whether the current URL has ever answered with the header `Restante-Outcome`."""
    suspended_at: Mapped[datetime | None]
    delivered_at: Mapped[datetime | None]
    notified_cursor: Mapped[int | None] = mapped_column(Number)
    """In notify mode, the inbox cursor of the last notification."""
    removed_at: Mapped[datetime | None] = mapped_column(index=True)
    """Indexed for pruning."""

    agent: Mapped[Client] = relationship(
        primaryjoin="foreign(Callback.agent_id) == Client.principal_id",
        viewonly=True,
        lazy="raise",
        innerjoin=True,
    )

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
        # Finds callbacks that are active.
        Index(None, "due_at"),
        # Finds callbacks to challenge again.
        Index(None, "challenge_due_at"),
    )

    @property
    def consumer(self) -> str:
        """Return the name under which the callback claims events."""
        return f"callback:{self.public_id}"

    @property
    def is_approved(self) -> bool:
        """Return whether an administrator has approved the current URL and not rejected it since."""
        return self.status in (CallbackStatus.ACTIVE, CallbackStatus.SUSPENDED)

    @property
    def has_ever_passed(self) -> bool:
        """Return whether a challenge has ever succeeded, also for an earlier URL."""
        return self.challenge_latency_ms is not None

    @property
    def waiting_since(self) -> datetime:
        """When a callback that awaits approval passed the challenge for its current settings."""
        return self.challenged_at or self.created_at

    @property
    def is_paused(self) -> bool:
        """Return whether the endpoint must pass a challenge before it gets another delivery."""
        return self.circuit is Circuit.OPEN

    @property
    def request_limit(self) -> int:
        """Return how many requests may be open at once."""
        return min(int(self.reduced_limit or self.max_in_flight), self.max_in_flight)

    @property
    def next_try_at(self) -> datetime | None:
        """Return when an active callback that has to wait sends its next request."""
        return self.retry_at if self.status is CallbackStatus.ACTIVE else None

    @property
    def endpoint(self) -> VerifiedEndpoint | None:
        """Return the endpoint that passed the last challenge."""
        if self.challenge_address_class is None:
            return None
        return VerifiedEndpoint(
            self.challenge_address_class,
            self.challenge_certificate_names,
            self.challenge_certificate_expires_at,
            not_null(self.challenge_latency_ms),
        )

    @endpoint.setter
    def endpoint(self, endpoint: VerifiedEndpoint) -> None:
        self.challenge_address_class = endpoint.address
        self.challenge_certificate_names = endpoint.certificate_names
        self.challenge_certificate_expires_at = endpoint.certificate_expires_at
        self.challenge_latency_ms = endpoint.latency_ms

    def clear_failures(self) -> None:
        """End the callback's pause or wait. Its limit on open requests stays."""
        self.failures, self.circuit = 0, Circuit.CLOSED
        self.failing_since = self.retry_at = None

    def reset_health(self) -> None:
        """Clear the failures, and allow `max_in_flight` requests again."""
        self.clear_failures()
        self.last_duration_ms = self.suspended_at = self.reduced_limit = self.timed_out_at = None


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
    """A running or failed challenge of an unapproved callback, which its host's limit counts."""

    __tablename__ = "restante_callback_challenge"

    challenge_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    callback_id: Mapped[bytes] = mapped_column(Id)
    host_hash: Mapped[bytes] = mapped_column(Hash)
    sent_at: Mapped[datetime]
    """When the challenge failed. While it runs, this is its deadline."""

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


class CallbackAttempt(Resource):
    """One delivery attempt."""

    __tablename__ = "restante_callback_attempt"
    prefix = Prefix.ATTEMPT

    attempt_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    callback_id: Mapped[bytes] = mapped_column(Id)
    event_id: Mapped[bytes | None] = mapped_column(Id)
    """NULL for a notification, which carries no event."""
    at: Mapped[datetime]
    outcome: Mapped[DeliveryOutcome] = mapped_column(enum_text(DeliveryOutcome, 24))
    status: Mapped[int | None]
    """The HTTP status, or NULL if there was no response."""
    duration_ms: Mapped[int]
    attempt: Mapped[int]
    error_generation: Mapped[int | None] = mapped_column(Number)
    """If the handler reported an error, the claim whose entry in the event's timeline names it."""
    next_at: Mapped[datetime | None]
    """When the next attempt is due."""
    is_test: Mapped[bool] = mapped_column(default=False, server_default="0")
    cause: Mapped[NetworkCause | None] = mapped_column(enum_text(NetworkCause, 16))
    """The kind of network failure, if there was no response."""
    request_headers: Mapped[str | None] = mapped_column(
        Text, deferred=True, deferred_raiseload=True
    )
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
