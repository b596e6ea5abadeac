"""List, find, disable, enable and remove clients. A client is an agent or a service.

Every process applies a status change within one second.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum

from sqlalchemy import delete, select, update
from sqlalchemy.orm import Session

from restante import models
from restante.accounts.members import AdminCaller
from restante.accounts.names import find_client_id
from restante.accounts.offboarding import (
    close_inbox,
    pause_schedules,
    release_rooms,
    retire_webhooks_and_keys,
)
from restante.accounts.revocation import mark_revoked
from restante.accounts.throttle import Throttle
from restante.audit.entries import Action
from restante.errors import NotFound
from restante.ids import Prefix, decode_id, encode_id
from restante.models.accounts import GrantedScope
from restante.models.auth import Credential
from restante.models.inbox import Presence
from restante.models.types import AnySelect
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.loading import RowLoader
from restante.storage.pagination import Page, fetch_page
from restante.storage.text import contains_text

NAME_INDEX_HINT = "FORCE INDEX (uq_restante_principal_tenant_id_kind_name)"
STATUS_INDEX_HINT = "FORCE INDEX (ix_restante_principal_tenant_id_kind_status_paused)"
"""The index hint for rare statuses. Without it, MySQL sorts all of a tenant's clients for each page."""


class ClientStatus(StrEnum):
    """A client's status. `removed` is final, but the row is kept because events refer to it."""

    ACTIVE = "active"
    DISABLED = "disabled"
    REMOVED = "removed"


@dataclass(frozen=True, slots=True)
class Client:
    """An agent or a service.

    The fields from `paused` onwards apply only to agents. A limit of None means the server's
    default. `a2a` is whether the agent has an A2A endpoint.
    """

    id: bytes
    kind: PrincipalKind
    name: str
    status: ClientStatus
    created_at: datetime
    paused: bool
    capabilities: tuple[str, ...]
    description: str | None
    a2a: bool
    answered_by_people: bool
    max_in_flight: int | None
    max_pending: int | None
    max_claims_per_hour: int | None
    claims_in_hour: int
    claim_hour_ends_at: datetime | None
    last_seen_at: datetime | None
    polled_at: datetime | None

    @property
    def throttle(self) -> Throttle:
        """Return the agent's hourly limit of claims, if any, and how much of it is used."""
        return Throttle(self.max_claims_per_hour, self.claims_in_hour, self.claim_hour_ends_at)

    @property
    def public_id(self) -> str:
        """Return the public id, `agt_…` or `svc_…`."""
        return encode_id(self.kind.prefix, self.id)


CLIENTS = RowLoader(
    Client,
    models.accounts.Client.__table__,
    last_seen_at=Presence.last_seen_at,
    polled_at=Presence.polled_at,
)


def list_clients(
    session: Session,
    admin: AdminCaller,
    kind: PrincipalKind,
    *,
    limit: int,
    token: str | None = None,
    status: ClientStatus | None = None,
    name: str | None = None,
    name_part: str | None = None,
) -> Page[Client]:
    """Return a page of the tenant's agents or services, ordered by name.

    Args:
        status: Return only clients with this status. By default, removed clients are left out.
        name: Return only the client with exactly this name.
        name_part: Return only clients whose name contains this text, in any case.

    Raises:
        PageTokenInvalid: `token` does not belong to this query.
    """
    admin.require(Permission.AGENTS_READ)
    filters = (status or "", name or "", name_part or "")
    list_key = ("machines", admin.tenant_id.hex(), kind.value, *filters)
    query = select_clients().where(
        models.accounts.Client.tenant_id == admin.tenant_id,
        models.accounts.Client.kind == kind.value,
        models.accounts.Client.status != ClientStatus.REMOVED.value
        if status is None
        else models.accounts.Client.status == status.value,
    )
    if name is not None:
        query = query.where(models.accounts.Client.name == name)
    if name_part:
        query = query.where(contains_text(models.accounts.Client.name, name_part))
    is_rare = status not in (None, ClientStatus.ACTIVE) and name is None
    query = query.with_hint(
        models.accounts.Client, STATUS_INDEX_HINT if is_rare else NAME_INDEX_HINT, "mysql"
    )
    page = fetch_page(
        session, query, list_key, by=models.accounts.Client.name, limit=limit, token=token
    )
    # Compare again, because utf8mb4_bin ignores trailing spaces.
    clients = [CLIENTS.build(row) for row in page.items if name in (None, row.name)]
    return Page(clients, page.next_token)


def find_client(
    session: Session, tenant_id: bytes, kind: PrincipalKind, public_id: str, *, locked: bool = False
) -> Client:
    """Return one of the tenant's clients, or raise NotFound.

    Args:
        locked: Lock the client, so that no other transaction can change it, its grants or its
            credentials.
    """
    client_id = decode_id(kind.prefix, public_id)
    conditions = (
        models.accounts.Client.principal_id == client_id,
        models.accounts.Client.tenant_id == tenant_id,
        models.accounts.Client.kind == kind.value,
    )
    if locked:
        session.execute(
            select(models.accounts.Client.principal_id).where(*conditions).with_for_update()
        )
    return CLIENTS.one(session, select_clients().where(*conditions))


def load_agent(session: Session, tenant_id: bytes, agent_id: bytes) -> Client:
    """Return an agent of the tenant by its raw id, or raise NotFound."""
    return find_client(session, tenant_id, PrincipalKind.AGENT, encode_id(Prefix.AGENT, agent_id))


def lookup_client(
    session: Session, tenant_id: bytes, kind: PrincipalKind, reference: str, *, locked: bool = False
) -> Client | None:
    """Return the client with this public id or name, even if it is removed, or None."""
    client_id = decode_id(kind.prefix, reference)
    if client_id is None and reference.isprintable():
        client_id = find_client_id(session, tenant_id, kind, reference)
    if client_id is None:
        return None
    public_id = encode_id(kind.prefix, client_id)
    try:
        return find_client(session, tenant_id, kind, public_id, locked=locked)
    except NotFound:
        return None


def lock_live_client(
    session: Session, tenant_id: bytes, kind: PrincipalKind, public_id: str
) -> Client:
    """Lock and return a client for a change. Raises NotFound if it is unknown or removed."""
    client = find_client(session, tenant_id, kind, public_id, locked=True)
    if client.status is ClientStatus.REMOVED:
        raise removed_error(kind)
    return client


def removed_error(kind: PrincipalKind) -> NotFound:
    """Return the error for an attempt to change a removed client."""
    return NotFound(f"The {kind} was permanently removed. Create a new {kind} instead.")


def read_client(
    session: Session, admin: AdminCaller, kind: PrincipalKind, public_id: str
) -> Client:
    """Check the administrator's permission and return a client, or raise NotFound."""
    admin.require(Permission.AGENTS_READ)
    return find_client(session, admin.tenant_id, kind, public_id)


def select_clients() -> AnySelect:
    """Return an unfiltered query for `CLIENTS`."""
    return CLIENTS.select().outerjoin(
        Presence, Presence.recipient_id == models.accounts.Client.principal_id
    )


_ACTIONS: Mapping[tuple[PrincipalKind, ClientStatus], Action] = {
    (PrincipalKind.AGENT, ClientStatus.ACTIVE): Action.AGENT_ENABLE,
    (PrincipalKind.AGENT, ClientStatus.DISABLED): Action.AGENT_DISABLE,
    (PrincipalKind.AGENT, ClientStatus.REMOVED): Action.AGENT_REMOVE,
    (PrincipalKind.SERVICE, ClientStatus.ACTIVE): Action.SERVICE_ENABLE,
    (PrincipalKind.SERVICE, ClientStatus.DISABLED): Action.SERVICE_DISABLE,
    (PrincipalKind.SERVICE, ClientStatus.REMOVED): Action.SERVICE_REMOVE,
}


def set_status(
    session: Session,
    admin: AdminCaller,
    kind: PrincipalKind,
    public_id: str,
    status: ClientStatus,
    *,
    reason: str | None = None,
) -> Client:
    """Enable, disable or remove a client, and return it.

    Disabling and removal pause the client's schedules, and enabling does not resume them. Removal
    also revokes its credentials, ends its grants, webhooks and room memberships, and starts a job
    that cancels an agent's events. Its name stays taken, because events refer to it. If the client
    already has the status, nothing is changed or audited.

    Raises:
        NotFound: The client does not exist, or it is removed and `status` is another status.
    """
    admin.require(Permission.AGENTS_WRITE)
    client = find_client(session, admin.tenant_id, kind, public_id, locked=True)
    if client.status is status:
        return client
    if client.status is ClientStatus.REMOVED:
        raise removed_error(kind)
    if status is ClientStatus.REMOVED and kind is PrincipalKind.AGENT:
        close_inbox(session, admin, client.id)
    is_client = models.accounts.Client.principal_id == client.id
    session.execute(update(models.accounts.Client).where(is_client).values(status=status.value))
    if status is not ClientStatus.ACTIVE:
        pause_schedules(session, admin, client.public_id)
    if status is ClientStatus.REMOVED:
        release_rooms(session, admin.tenant_id, client.id, client.public_id)
        retire_webhooks_and_keys(session, client.id)
        mark_revoked(session, Credential.principal_id == client.id, database_now(session))
        session.execute(delete(GrantedScope).where(GrantedScope.principal_id == client.id))
    action = _ACTIONS[kind, status]
    audit_reason = client.name if reason is None else f"{client.name}: {reason}"
    admin.record(session, action, client.public_id, reason=audit_reason)
    return replace(client, status=status)
