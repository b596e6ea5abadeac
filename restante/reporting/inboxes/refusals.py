"""Find the agents and services that the server refuses. `restante.auth.refusals` decides the cause."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import ColumnElement, and_, bindparam, func, select
from sqlalchemy.orm import Session

from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.callbacks import Callback, CallbackMode
from restante.models.inbox import AgentRefusal, Presence, RefusalCause
from restante.notifications.presence import CREDENTIAL_CAUSES, REFUSAL_MINUTES, read_refused_minutes
from restante.storage.clock import LONG_AGO

IDLE_REFUSAL_LIFETIME = timedelta(days=1)
"""How long a refusal is shown while no event waits. A client that was retired never ends one."""
RESTART_TIME = timedelta(minutes=5)
"""A deployment or a reboot interrupts a client for less than this."""
MIN_REFUSED_MINUTES = 3
"""A sender has the symptom "refused" if its publishes were refused in this many recent minutes."""


@dataclass(frozen=True, slots=True)
class CurrentRefusal:
    """A refusal that has not ended. The fields are those of `AgentRefusal`."""

    refused_at: datetime
    cause: RefusalCause
    detail: str

    def is_recent(self, now: datetime) -> bool:
        """Return whether the refusal is worth showing even if no event waits."""
        return now - self.refused_at <= IDLE_REFUSAL_LIFETIME


@dataclass(frozen=True, slots=True)
class RefusedClient:
    """An active client, and why the server refuses it.

    Attributes:
        ended_at: When an earlier refusal ended, if one did.
    """

    client: Client
    refusal: CurrentRefusal
    ended_at: datetime | None

    @property
    def locked_out_since(self) -> datetime:
        """The client's last success, or a time long ago if it has had none."""
        seen_at = self.client.last_seen_at if self.refusal.cause in CREDENTIAL_CAUSES else None
        return max(filter(None, (self.ended_at, seen_at)), default=LONG_AGO)


def list_refused(session: Session, tenant_id: bytes, kind: PrincipalKind) -> list[RefusedClient]:
    """Return a tenant's refused agents or services, most recently refused first."""
    rows = session.execute(_REFUSED, {"tenant": tenant_id, "kind": kind})
    return [
        RefusedClient(client, CurrentRefusal(refused_at, cause, detail), ended_at)
        for client, refused_at, cause, detail, ended_at in rows
    ]


def list_refused_services(session: Session, tenant_id: bytes, now: datetime) -> list[RefusedClient]:
    """Return a tenant's services whose last request, within the last day, was refused."""
    refused = list_refused(session, tenant_id, PrincipalKind.SERVICE)
    return [item for item in refused if item.refusal.is_recent(now)]


def list_refused_senders(
    session: Session, now: datetime, tenant_id: bytes | None = None
) -> list[Client]:
    """Return the active services and agents whose publishes keep being refused, most recently refused first.

    Without `tenant_id`, return those of all tenants. Each one's `presence` has the last error.
    """
    query = _REFUSED_SENDERS.where(Presence.refused_at > now - timedelta(minutes=REFUSAL_MINUTES))
    if tenant_id is not None:
        query = query.where(Presence.tenant_id == tenant_id)
    ids = [
        row.recipient_id
        for row in session.execute(query)
        if read_refused_minutes(row, now).bit_count() >= MIN_REFUSED_MINUTES
    ]
    if not ids:
        return []
    is_active = Client.principal_id.in_(ids), Client.status == ClientStatus.ACTIVE
    services = session.scalars(select(Client).where(*is_active))
    return sorted(services, key=lambda service: ids.index(service.id))


def select_delivered_at(agent_id: Any) -> ColumnElement[Any]:
    """Select when a callback of the agent last accepted an event, which the server claimed for it."""
    return (
        select(func.max(Callback.delivered_at))
        .where(Callback.agent_id == agent_id, Callback.mode == CallbackMode.DELIVER)
        .correlate_except(Callback)
        .scalar_subquery()
    )


_REFUSED_SENDERS = select(
    Presence.recipient_id, Presence.refused_at, Presence.refused_minutes
).order_by(Presence.refused_at.desc())
_POLLED_AT = (
    select(Presence.polled_at)
    .where(Presence.recipient_id == AgentRefusal.recipient_id)
    .correlate_except(Presence)
    .scalar_subquery()
)
_ENDINGS = (AgentRefusal.ended_at, _POLLED_AT, select_delivered_at(AgentRefusal.recipient_id))
REFUSAL_IS_CURRENT = and_(
    *(AgentRefusal.refused_at >= func.coalesce(end, AgentRefusal.refused_at) for end in _ENDINGS)
)
_REFUSED = (
    select(Client, *AgentRefusal.__table__.c["refused_at", "cause", "detail", "ended_at"])
    .prefix_with("STRAIGHT_JOIN", dialect="mysql")
    .join_from(AgentRefusal, Client, Client.principal_id == AgentRefusal.recipient_id)
    .where(AgentRefusal.tenant_id == bindparam("tenant"), REFUSAL_IS_CURRENT)
    .where(Client.kind == bindparam("kind"), Client.status == ClientStatus.ACTIVE)
    .order_by(AgentRefusal.refused_at.desc())
)
