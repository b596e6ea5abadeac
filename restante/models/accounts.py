"""Models for tenants, their projects, and their agents and services."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from enum import StrEnum
from typing import NamedTuple

from sqlalchemy import (
    CheckConstraint,
    ForeignKey,
    Index,
    String,
    Text,
    UniqueConstraint,
)
from sqlalchemy.orm import Mapped, mapped_column, relationship

from restante.ids import Prefix, encode_id
from restante.models.base import Model, Resource
from restante.models.inbox import Presence
from restante.models.types import ConvertedText, Id, ascii_text, enum_text, json_list

DEFAULT_MAX_HOPS = 50
DEFAULT_KEEP_PAYLOAD_DAYS = 7
DEFAULT_KEEP_PAYLOAD_SECONDS = DEFAULT_KEEP_PAYLOAD_DAYS * 86_400


HOUR = timedelta(hours=1)


class TenantStatus(StrEnum):
    """The status of a tenant. A tenant that is being deleted also counts as suspended."""

    ACTIVE = "active"
    SUSPENDED = "suspended"
    DELETING = "deleting"


class AgentProtocol(StrEnum):
    """A protocol that is served next to the HTTP API."""

    MCP = "mcp"
    A2A = "a2a"


def select_protocols(names: Collection[str]) -> tuple[AgentProtocol, ...]:
    """Return the protocols with these names, without duplicates and always in the same order."""
    return tuple(protocol for protocol in AgentProtocol if protocol in names)


def parse_protocols(stored: str) -> tuple[AgentProtocol, ...]:
    """Return the protocols in the value of a tenant's `protocols` column."""
    return select_protocols(stored.split())


class Tenant(Resource):
    """One tenant. Tenants cannot see each other's data."""

    __tablename__ = "restante_tenant"
    prefix = Prefix.TENANT

    tenant_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    name: Mapped[str] = mapped_column(String(190), unique=True)
    require_signatures: Mapped[bool]
    """Whether agents must sign requests that change data."""
    allowed_origins: Mapped[tuple[str, ...]] = mapped_column(
        json_list(if_null=()), nullable=True, default=()
    )
    """The browser origins that may call the API (CORS)."""
    max_pending: Mapped[int | None]
    """The tenant's own limit of pending events across all of its inboxes."""
    created_at: Mapped[datetime]
    redacted_paths: Mapped[tuple[str, ...]] = mapped_column(
        json_list(if_null=()), nullable=True, default=()
    )
    """The parts of payloads that are hidden from operators."""
    projects_revision: Mapped[bytes | None] = mapped_column(Id)
    """Gets a new value when a project is created or changed, which invalidates cached projects."""
    protocols: Mapped[tuple[AgentProtocol, ...]] = mapped_column(
        ConvertedText(ascii_text(32), parse_protocols, " ".join),
        default=tuple(AgentProtocol),
        server_default="mcp a2a",
    )
    """The agent protocols that are turned on."""
    status: Mapped[TenantStatus] = mapped_column(
        enum_text(TenantStatus, 12), default=TenantStatus.ACTIVE, server_default="active"
    )
    status_changed_at: Mapped[datetime | None]
    checklist_dismissed_at: Mapped[datetime | None]
    """When the first-run checklist was dismissed."""

    __table_args__ = (
        CheckConstraint("status IN ('active', 'suspended', 'deleting')", name="status"),
    )


class OnQuarantine(StrEnum):
    """What happens to an ordering key when its first event is quarantined."""

    SKIP = "skip"
    HOLD = "hold"


class Project(Resource):
    """One project of a tenant."""

    __tablename__ = "restante_project"
    prefix = Prefix.PROJECT

    project_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    slug: Mapped[str] = mapped_column(ascii_text(64))
    on_quarantine: Mapped[OnQuarantine] = mapped_column(
        enum_text(OnQuarantine, 8), default=OnQuarantine.SKIP, server_default="skip"
    )
    """Whether a quarantined event blocks its ordering key or is skipped."""
    created_at: Mapped[datetime]
    max_hops: Mapped[int] = mapped_column(default=DEFAULT_MAX_HOPS, server_default="50")
    """An event with more hops starts in quarantine."""
    keep_payload_seconds: Mapped[int] = mapped_column(
        default=DEFAULT_KEEP_PAYLOAD_SECONDS, server_default="0"
    )
    """How long members can still read the payload of a completed event."""
    max_attempts: Mapped[int | None]
    """The default attempts of new events. NULL means the server's setting."""
    backoff: Mapped[Mapping[str, float] | None] = mapped_column(
        ConvertedText(ascii_text(128), json.loads, json.dumps)
    )
    """Their default `base_seconds` and `max_seconds`. NULL means the default delays."""

    __table_args__ = (UniqueConstraint("tenant_id", "slug"),)


class PrincipalKind(StrEnum):
    """The kind of caller.

    Agents and services are API clients. A source is a principal only while it publishes a verified
    delivery, and a member only while they send an event from the console. Neither can get a token.
    """

    AGENT = "agent"
    SERVICE = "service"
    SOURCE = "source"
    MEMBER = "member"

    @property
    def prefix(self) -> Prefix:
        """The prefix of this kind's public ids."""
        return _ID_PREFIXES[self]


_ID_PREFIXES = {
    PrincipalKind.AGENT: Prefix.AGENT,
    PrincipalKind.SERVICE: Prefix.SERVICE,
    PrincipalKind.SOURCE: Prefix.SOURCE,
    PrincipalKind.MEMBER: Prefix.MEMBER,
}


class ClientStatus(StrEnum):
    """A client's status. `removed` is final, but the row is kept because events refer to it."""

    ACTIVE = "active"
    DISABLED = "disabled"
    REMOVED = "removed"


class Throttle(NamedTuple):
    """An agent's limit, and the events that it has claimed in the hour that ends at `ends_at`."""

    limit: int | None = None
    claimed: int = 0
    ends_at: datetime | None = None

    def count_claimed(self, now: datetime) -> int:
        """Return the number of events claimed in the current hour, or 0 if none has started."""
        return self.claimed if self.ends_at is not None and self.ends_at > now else 0

    def cap(self, wanted: int, now: datetime) -> int:
        """Return how many of the `wanted` events the agent may still claim."""
        if self.limit is None:
            return wanted
        return min(wanted, max(0, self.limit - self.count_claimed(now)))

    def blocked_until(self, now: datetime) -> datetime | None:
        """Return the end of the hour if the allowance is used up, and otherwise None."""
        return None if self.limit is None or self.cap(1, now) else self.ends_at

    def add(self, count: int, now: datetime) -> Throttle:
        """Return the throttle after `count` more events are claimed."""
        if claimed := self.count_claimed(now):
            return self._replace(claimed=claimed + count)
        return self._replace(claimed=count, ends_at=now + HOUR)


class Client(Resource):
    """One API client: an agent or a service."""

    __tablename__ = "restante_principal"

    principal_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    kind: Mapped[PrincipalKind] = mapped_column(enum_text(PrincipalKind, 8))
    """"agent" or "service"."""
    name: Mapped[str] = mapped_column(String(190))
    status: Mapped[ClientStatus] = mapped_column(
        enum_text(ClientStatus, 8), default=ClientStatus.ACTIVE, server_default="active"
    )
    created_at: Mapped[datetime]
    default_project: Mapped[str | None] = mapped_column(ascii_text(64))
    """The slug for requests that name no project (see accounts/default_project.py)."""
    capabilities: Mapped[tuple[str, ...]] = mapped_column(
        json_list(if_null=()), nullable=True, default=()
    )
    """This column and the following ones apply only to agents."""
    description: Mapped[str | None] = mapped_column(Text)
    paused: Mapped[bool] = mapped_column(default=False, server_default="0")
    a2a: Mapped[bool] = mapped_column(default=False, server_default="0")
    """Whether the agent is served at /a2a/{agent_id}."""
    max_in_flight: Mapped[int | None]
    max_pending: Mapped[int | None]
    max_claims_per_hour: Mapped[int | None]
    """The next two columns are used only while this limit is set (see accounts/throttle.py)."""
    claims_in_hour: Mapped[int] = mapped_column(default=0, server_default="0")
    claim_hour_ends_at: Mapped[datetime | None]
    answered_by_people: Mapped[bool] = mapped_column(default=False, server_default="0")
    """Whether the agent has rows in restante_answerer. Every API request reads this column."""
    answered_by_admins: Mapped[bool] = mapped_column(default=False, server_default="0")
    """Whether those rows follow the admin role (see members/answered_inboxes.py)."""
    max_wait_seconds: Mapped[int | None]
    """The wait after which the agent's work is overdue, and members are notified."""

    tenant: Mapped[Tenant] = relationship(lazy="raise", viewonly=True)
    presence: Mapped[Presence | None] = relationship(
        primaryjoin="Client.principal_id == foreign(Presence.recipient_id)",
        lazy="joined",
        viewonly=True,
    )
    """Always joined, because any other query for the client would unload it.

    To lock a client without this row, use `get_client(locked=True)`.
    """

    __table_args__ = (
        UniqueConstraint("tenant_id", "kind", "name"),
        # Finds the agents whose hour is over.
        Index(None, "claim_hour_ends_at"),
        # Finds the agents that have their own limit.
        Index(None, "tenant_id", "max_pending"),
        Index(None, "tenant_id", "max_wait_seconds"),
        # Finds disabled and paused clients.
        Index(None, "tenant_id", "kind", "status", "paused"),
    )

    @property
    def public_id(self) -> str:
        """The ID that callers see, `agt_…` or `svc_…`."""
        return encode_id(self.kind.prefix, self.principal_id)

    @property
    def throttle(self) -> Throttle:
        """The agent's hourly limit of claims, if any, and how much of it is used."""
        return Throttle(self.max_claims_per_hour, self.claims_in_hour, self.claim_hour_ends_at)

    @property
    def last_seen_at(self) -> datetime | None:
        """When the client last made a request or had an open stream."""
        return self.presence.last_seen_at if self.presence else None

    @property
    def polled_at(self) -> datetime | None:
        """When a worker of the agent was last active."""
        return self.presence.polled_at if self.presence else None


class GrantedScope(Model):
    """One scope that a client may request."""

    __tablename__ = "restante_granted_scope"

    principal_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    scope: Mapped[str] = mapped_column(ascii_text(96), primary_key=True)

    __table_args__ = (
        # Finds the clients that have a scope.
        Index(None, "scope"),
    )
