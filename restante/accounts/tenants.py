"""Create, list and configure tenants. No data crosses from one tenant to another.

Platform admins can see which tenants exist and how large they are, but never their content.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import orjson
from sqlalchemy import ColumnElement, func, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.names import check_name
from restante.accounts.origins import check_origins
from restante.accounts.redaction import check_rules
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, AuditContext
from restante.context import context
from restante.errors import NotFound, TenantSuspended, ValidationFailed
from restante.ids import Prefix, decode_id, encode_id, new_id, not_self_test
from restante.models.accounts import (
    AgentProtocol,
    Client,
    Project,
    Tenant,
    TenantStatus,
    select_protocols,
)
from restante.models.members import Member
from restante.permissions.roles import Permission, require, role_allows
from restante.storage.clock import database_now
from restante.storage.loading import get_or_raise
from restante.storage.pagination import Page, fetch_page
from restante.storage.tenant_status import load_tenant_status
from restante.storage.transaction import retry_on_duplicate


def create_tenant(
    session: Session, name: str, *, require_signatures: bool, audit: AuditContext = IN_PROCESS
) -> Tenant:
    """Create a tenant, without a permission check. Raises ValidationFailed if the name is taken."""
    check_name(name)
    if find_tenant(session, name) is not None:
        raise ValidationFailed.at(
            "/name", f"must be unique, but a tenant named {name!r} already exists"
        )
    created = Tenant(
        tenant_id=new_id(),
        name=name,
        require_signatures=require_signatures,
        created_at=database_now(session),
    )
    session.add(created)
    with retry_on_duplicate():
        session.flush()
    # The platform's log outlives the tenant, so it has only the id and never the name.
    reason = None if require_signatures else "signatures optional"
    record(session, None, audit, Action.TENANT_CREATE, created.public_id, reason=reason)
    return created


def get_tenant(session: Session, text: str, *, even_if_deleting: bool = False) -> Tenant:
    """Return the tenant with this public id or name.

    Raises:
        NotFound: There is no such tenant, or it is being deleted.
    """
    found = find_tenant(session, text)
    if found is None:
        raise NotFound(f"No tenant has the ID or name {text!r}. Run `restante tenant list`.")
    if found.status is TenantStatus.DELETING and not even_if_deleting:
        raise NotFound(
            f"The tenant {text!r} is being deleted, which cannot be undone. Run `restante tenant "
            "delete` again to finish."
        )
    return found


def find_tenant(session: Session, text: str) -> Tenant | None:
    """Return the tenant with this public id or name, or None."""
    tenant_id = decode_id(Prefix.TENANT, text)
    condition = Tenant.tenant_id == tenant_id if tenant_id else Tenant.name == text
    found = session.scalar(select(Tenant).where(condition))
    # Compare again, because utf8mb4_bin ignores trailing spaces.
    return found if found and (tenant_id or found.name == text) else None


def load_tenant(session: Session, tenant_id: bytes, *, locked: bool = False) -> Tenant:
    """Return a tenant by its raw id, or raise NotFound. `locked` locks the row for an update."""
    query = select(Tenant).where(Tenant.tenant_id == tenant_id)
    return get_or_raise(session, query.with_for_update() if locked else query)


def require_active_tenant(session: Session, tenant_id: bytes, caller_id: str) -> None:
    """Raise TenantSuspended unless the tenant is active. The error names `caller_id` for the log."""
    if load_tenant_status(session, tenant_id) is not TenantStatus.ACTIVE:
        raise TenantSuspended(caller_id)


def load_tenant_names(session: Session, public_ids: Iterable[str | None]) -> dict[str, str]:
    """Return the names of the existing tenants among these ids, by public id."""
    ids = {raw for text in public_ids if text and (raw := decode_id(Prefix.TENANT, text))}
    query = select(Tenant.tenant_id, Tenant.name).where(Tenant.tenant_id.in_(ids))
    rows = session.execute(query)
    return {encode_id(Prefix.TENANT, row.tenant_id): row.name for row in rows}


def load_protocols(session: Session, tenant_id: bytes) -> tuple[AgentProtocol, ...]:
    """Return the agent protocols that the tenant has turned on."""
    query = select(Tenant.protocols).filter_by(tenant_id=tenant_id)
    return session.execute(query).scalar_one()


def requires_signatures(session: Session, tenant_id: bytes) -> bool:
    """Return whether the tenant's agents must sign requests that change data."""
    query = select(Tenant.require_signatures).filter_by(tenant_id=tenant_id)
    return bool(session.execute(query).scalar_one())


def dismiss_checklist(session: Session, admin: AdminCaller) -> None:
    """Hide the console's first-run checklist for good. Dismissing it again changes nothing."""
    tenant = read_settings(session, admin, locked=True)
    if tenant.checklist_dismissed_at is None:
        tenant.checklist_dismissed_at = database_now(session)
        session.flush()
        admin.record(session, Action.TENANT_UPDATE, tenant.public_id, reason="checklist dismissed")


class TenantSummary(NamedTuple):
    """A tenant and its numbers of projects, agents and services. Removed clients are not counted."""

    tenant: Tenant
    projects: int
    agents: int
    services: int


def _count_clients(kind: str) -> ColumnElement[int]:
    clients = select(func.count()).where(Client.tenant_id == Tenant.tenant_id)
    return clients.where(Client.kind == kind, Client.status != "removed").scalar_subquery()


def list_tenants(
    session: Session, member: Member, *, limit: int, token: str | None = None
) -> Page[TenantSummary]:
    """Return a page of tenants, ordered by name.

    Raises:
        PermissionDenied: The member may not read tenants.
        PageTokenInvalid: `token` does not belong to this query.
    """
    require(member.role, Permission.TENANTS_READ)
    return load_tenant_page(session, limit=limit, token=token)


def load_tenant_page(
    session: Session, *, limit: int, token: str | None = None
) -> Page[TenantSummary]:
    """Return a page like `list_tenants`, without a permission check, for direct database access."""
    projects = select(func.count()).where(Project.tenant_id == Tenant.tenant_id).scalar_subquery()
    counts = projects, _count_clients("agent"), _count_clients("service")
    query = select(Tenant, *counts).where(not_self_test(Tenant.tenant_id))
    page = fetch_page(session, query, ("tenants",), by=Tenant.name, limit=limit, token=token)
    return page.map(lambda row: TenantSummary(*row[:-1]))


def add_tenant(
    session: Session,
    member: Member,
    name: str,
    *,
    require_signatures: bool,
    audit: AuditContext,
) -> Tenant:
    """Create a tenant on behalf of a platform admin. Raises PermissionDenied or ValidationFailed."""
    require(member.role, Permission.TENANTS_WRITE)
    return create_tenant(session, name, require_signatures=require_signatures, audit=audit)


MAX_PENDING = 2**31 - 1


def load_redacted_paths(session: Session, admin: AdminCaller) -> tuple[str, ...]:
    """Return the payload paths to hide from the caller. Services and tenant admins see everything."""
    if admin.role is None or role_allows(admin.role, Permission.PAYLOADS_UNREDACTED):
        return ()
    query = select(Tenant.redacted_paths).filter_by(tenant_id=admin.tenant_id)
    return session.scalar(query) or ()


def read_settings(session: Session, admin: AdminCaller, *, locked: bool = False) -> Tenant:
    """Return the settings of the caller's tenant. `locked` locks the row for an update."""
    admin.require(Permission.SETTINGS_WRITE)
    return load_tenant(session, admin.tenant_id, locked=locked)


def change_settings(session: Session, admin: AdminCaller, changes: Mapping[str, Any]) -> Tenant:
    """Update the settings named in `changes`, and return all settings.

    Every process applies them within one second. If no value changes, nothing is audited.

    Raises:
        ValidationFailed: `changes` is empty or has an invalid value.
    """
    admin.require(Permission.SETTINGS_WRITE)
    changes = _check_changes(changes)
    tenant = read_settings(session, admin, locked=True)
    changed = {name: value for name, value in changes.items() if value != getattr(tenant, name)}
    if not changed:
        return tenant
    check_server_limit(session, "max_pending", changed.get("max_pending"))
    for name, value in changed.items():
        setattr(tenant, name, value)
    session.flush()
    reason = ", ".join(f"{name} {orjson.dumps(value).decode()}" for name, value in changed.items())
    admin.record(session, Action.TENANT_UPDATE, tenant.public_id, reason=reason)
    return tenant


def check_server_limit(session: Session, name: str, value: int | None) -> None:
    """Raise ValidationFailed unless a `max_pending` or `max_in_flight` is from 1 to the server's."""
    maximum = getattr(context(session).limits, name)
    if value is not None and not 1 <= value <= maximum:
        raise ValidationFailed.at(
            f"/{name}",
            f"must be between 1 and {maximum:,}, but is {value:,}. A tenant can lower the server's "
            f"limit (RESTANTE_{name.upper()}), but cannot raise it",
        )


def _check_changes(changes: Mapping[str, Any]) -> dict[str, Any]:
    if not changes:
        raise ValidationFailed.at(
            "",
            "must include at least one of require_signatures, allowed_origins, max_pending, "
            "redacted_paths and protocols",
        )
    checked = dict(changes)
    if "allowed_origins" in checked:
        origins = check_origins(checked["allowed_origins"], pointer="/allowed_origins")
        checked["allowed_origins"] = tuple(sorted(origins))
    if "redacted_paths" in checked:
        checked["redacted_paths"] = check_rules(
            checked["redacted_paths"], pointer="/redacted_paths"
        )
    if "protocols" in checked:
        if not set(checked["protocols"]) <= set(AgentProtocol):
            raise ValidationFailed.at("/protocols", "must contain only mcp and a2a")
        checked["protocols"] = select_protocols(checked["protocols"])
    return checked
