"""List, find and lock clients. A client is an agent or a service.

`operations.offboarding` disables, enables and removes them.
"""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy import delete, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.credentials import mark_revoked
from restante.accounts.names import find_client_id
from restante.errors import NotFound
from restante.ids import Prefix, decode_id, encode_id
from restante.models.accounts import Client, ClientStatus, GrantedScope, PrincipalKind
from restante.models.auth import Credential
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.loading import get_or_raise
from restante.storage.pagination import Page, fetch_page
from restante.storage.text import contains_text

NAME_INDEX_HINT = "FORCE INDEX (uq_restante_principal_tenant_id_kind_name)"
STATUS_INDEX_HINT = "FORCE INDEX (ix_restante_principal_tenant_id_kind_status_paused)"
"""The index hint for rare statuses. Without it, MySQL sorts all of a tenant's clients for each page."""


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
    query = select(Client).where(Client.tenant_id == admin.tenant_id, Client.kind == kind)
    has_status = Client.status == status if status else Client.status != ClientStatus.REMOVED
    query = query.where(has_status)
    if name is not None:
        query = query.where(Client.name == name)
    if name_part:
        query = query.where(contains_text(Client.name, name_part))
    is_rare = status not in (None, ClientStatus.ACTIVE) and name is None
    query = query.with_hint(Client, STATUS_INDEX_HINT if is_rare else NAME_INDEX_HINT, "mysql")
    page = fetch_page(session, query, list_key, by=Client.name, limit=limit, token=token)
    # Compare again, because utf8mb4_bin ignores trailing spaces.
    clients = [client for client, _ in page.items if name in (None, client.name)]
    return Page(clients, page.next_token)


def get_client(
    session: Session, tenant_id: bytes, kind: PrincipalKind, public_id: str, *, locked: bool = False
) -> Client:
    """Return one of the tenant's clients, or raise NotFound.

    Args:
        locked: Lock the client, so that no other transaction can change it, its grants or its
            credentials.
    """
    has_id = Client.principal_id == decode_id(kind.prefix, public_id)
    conditions = has_id, Client.tenant_id == tenant_id, Client.kind == kind
    if locked:
        session.execute(select(Client.principal_id).where(*conditions).with_for_update())
    return get_or_raise(session, select(Client).where(*conditions))


def load_agents(session: Session, tenant_id: bytes, agent_ids: Sequence[bytes]) -> list[Client]:
    """Return the owners of some of the tenant's inboxes in the order given, or raise NotFound."""
    if not agent_ids:
        return []
    agents = session.scalars(select(Client).where(Client.principal_id.in_(agent_ids)))
    by_id = {agent.id: agent for agent in agents if agent.tenant_id == tenant_id}
    if by_id.keys() != set(agent_ids):
        raise NotFound
    return [by_id[agent_id] for agent_id in agent_ids]


def load_agent(session: Session, tenant_id: bytes, agent_id: bytes) -> Client:
    """Return an agent of the tenant by its raw id, or raise NotFound."""
    return get_client(session, tenant_id, PrincipalKind.AGENT, encode_id(Prefix.AGENT, agent_id))


def find_client(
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
        return get_client(session, tenant_id, kind, public_id, locked=locked)
    except NotFound:
        return None


def lock_live_client(
    session: Session, tenant_id: bytes, kind: PrincipalKind, public_id: str
) -> Client:
    """Lock and return a client for a change. Raises NotFound if it is unknown or removed."""
    client = get_client(session, tenant_id, kind, public_id, locked=True)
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
    return get_client(session, admin.tenant_id, kind, public_id)


def save_client_status(session: Session, client: Client, status: ClientStatus) -> None:
    """Change the status of a locked client."""
    client.status = status
    session.flush()


def revoke_access(session: Session, client: Client) -> None:
    """Revoke all credentials and grants of a locked client."""
    mark_revoked(session, Credential.principal_id == client.id, database_now(session))
    session.execute(delete(GrantedScope).where(GrantedScope.principal_id == client.id))
