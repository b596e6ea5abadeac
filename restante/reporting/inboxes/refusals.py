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
from restante.notifications.presence import CREDENTIAL_CAUSES

IDLE_REFUSAL_LIFETIME = timedelta(days=1)
"""How long a refusal is shown while no event waits. A client that was retired never ends one."""
RESTART_TIME = timedelta(minutes=5)
"""A deployment or a reboot interrupts a client for less than this."""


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

    def is_locked_out(self, now: datetime) -> bool:
        """Return whether the client has had no success for longer than a restart takes."""
        seen_at = self.client.last_seen_at if self.refusal.cause in CREDENTIAL_CAUSES else None
        return all(now - at >= RESTART_TIME for at in (self.ended_at, seen_at) if at)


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


def select_delivered_at(agent_id: Any) -> ColumnElement[Any]:
    """Select when a callback of the agent last accepted an event, which the server claimed for it."""
    return (
        select(func.max(Callback.delivered_at))
        .where(Callback.agent_id == agent_id, Callback.mode == CallbackMode.DELIVER)
        .correlate_except(Callback)
        .scalar_subquery()
    )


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
