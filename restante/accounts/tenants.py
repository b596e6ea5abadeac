"""Create, list and configure tenants. No data crosses from one tenant to another.

Platform members can see which tenants exist and how large they are, but never their content.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy import ColumnElement, func, insert, select, update
from sqlalchemy.orm import Session

from restante import models
from restante.accounts.members import AdminCaller, Member
from restante.accounts.names import check_name
from restante.accounts.origins import check_origins
from restante.accounts.redaction import check_rules
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, AuditContext
from restante.context import context
from restante.errors import NotFound, TenantSuspended, ValidationFailed
from restante.ids import Prefix, decode_id, encode_id, new_id, not_self_test
from restante.models.accounts import Client, Project
from restante.permissions.protocols import AgentProtocol, parse_protocols, select_protocols
from restante.permissions.roles import Permission, require, role_allows
from restante.storage.clock import database_now
from restante.storage.loading import RowLoader, as_public_id, change_rows, converted
from restante.storage.pagination import Page, fetch_page
from restante.storage.tenant_status import TenantStatus, load_tenant_status
from restante.storage.transaction import retry_on_duplicate


@dataclass(frozen=True, slots=True)
class Tenant:
    """A tenant. If `require_signatures` is set, its agents must sign requests that change data."""

    id: bytes
    name: str
    require_signatures: bool
    status: TenantStatus = TenantStatus.ACTIVE


_TENANTS = RowLoader(Tenant, models.accounts.Tenant.__table__)


def create_tenant(
    session: Session, name: str, *, require_signatures: bool, audit: AuditContext = IN_PROCESS
) -> Tenant:
    """Create a tenant, without a permission check. Raises ValidationFailed if the name is taken."""
    check_name(name)
    if lookup_tenant(session, name) is not None:
        raise ValidationFailed.at(
            "/name", f"must be unique, but a tenant named {name!r} already exists"
        )
    created = Tenant(new_id(), name, require_signatures)
    with retry_on_duplicate():
        session.execute(
            insert(models.accounts.Tenant).values(
                tenant_id=created.id,
                name=name,
                require_signatures=require_signatures,
                created_at=database_now(session),
            )
        )
    # The platform's log outlives the tenant, so it has only the id and never the name.
    target = encode_id(Prefix.TENANT, created.id)
    reason = None if require_signatures else "signatures optional"
    record(session, None, audit, Action.TENANT_CREATE, target, reason=reason)
    return created


def find_tenant(session: Session, text: str, *, even_if_deleting: bool = False) -> Tenant:
    """Return the tenant with this public id or name.

    Raises:
        NotFound: There is no such tenant, or it is being deleted.
    """
    found = lookup_tenant(session, text)
    if found is None:
        raise NotFound(f"No tenant has the ID or name {text!r}. Run `restante tenant list`.")
    if found.status is TenantStatus.DELETING and not even_if_deleting:
        raise NotFound(
            f"The tenant {text!r} is being deleted, which cannot be undone. Run `restante tenant "
            "delete` again to finish."
        )
    return found


def lookup_tenant(session: Session, text: str) -> Tenant | None:
    """Return the tenant with this public id or name, or None."""
    tenant_id = decode_id(Prefix.TENANT, text)
    condition = (
        models.accounts.Tenant.tenant_id == tenant_id
        if tenant_id
        else models.accounts.Tenant.name == text
    )
    found = _TENANTS.first(session, _TENANTS.select().where(condition))
    # Compare again, because utf8mb4_bin ignores trailing spaces.
    return found if found and (tenant_id or found.name == text) else None


def require_active_tenant(session: Session, tenant_id: bytes, caller_id: str) -> None:
    """Raise TenantSuspended unless the tenant is active. The error names `caller_id` for the log."""
    if load_tenant_status(session, tenant_id) is not TenantStatus.ACTIVE:
        raise TenantSuspended(caller_id)


def load_tenant_names(session: Session, public_ids: Iterable[str | None]) -> dict[str, str]:
    """Return the names of the existing tenants among these ids, by public id."""
    ids = {raw for text in public_ids if text and (raw := decode_id(Prefix.TENANT, text))}
    query = select(models.accounts.Tenant.tenant_id, models.accounts.Tenant.name).where(
        models.accounts.Tenant.tenant_id.in_(ids)
    )
    rows = session.execute(query)
    return {encode_id(Prefix.TENANT, row.tenant_id): row.name for row in rows}


def load_protocols(session: Session, tenant_id: bytes) -> tuple[AgentProtocol, ...]:
    """Return the agent protocols that the tenant has turned on."""
    query = select(models.accounts.Tenant.protocols).filter_by(tenant_id=tenant_id)
    return select_protocols(session.execute(query).scalar_one().split())


def requires_signatures(session: Session, tenant_id: bytes) -> bool:
    """Return whether the tenant's agents must sign requests that change data."""
    query = select(models.accounts.Tenant.require_signatures).filter_by(tenant_id=tenant_id)
    return bool(session.execute(query).scalar_one())


def dismiss_checklist(session: Session, admin: AdminCaller) -> None:
    """Hide the console's first-run checklist for good. Dismissing it again changes nothing."""
    admin.require(Permission.SETTINGS_WRITE)
    result = change_rows(
        session,
        update(models.accounts.Tenant)
        .filter_by(tenant_id=admin.tenant_id, checklist_dismissed_at=None)
        .values(checklist_dismissed_at=database_now(session)),
    )
    if result:
        target, reason = encode_id(Prefix.TENANT, admin.tenant_id), "checklist dismissed"
        admin.record(session, Action.TENANT_UPDATE, target, reason=reason)


@dataclass(frozen=True, slots=True, kw_only=True)
class TenantSummary:
    """A tenant and its numbers of projects, agents and services. Removed clients are not counted."""

    tenant_id: str
    name: str
    status: TenantStatus
    require_signatures: bool
    created_at: datetime
    projects: int
    agents: int
    services: int


def _count_clients(kind: str) -> ColumnElement[int]:
    clients = select(func.count()).where(Client.tenant_id == models.accounts.Tenant.tenant_id)
    return clients.where(Client.kind == kind, Client.status != "removed").scalar_subquery()


_SUMMARIES = RowLoader(
    TenantSummary,
    models.accounts.Tenant.__table__,
    tenant_id=as_public_id(models.accounts.Tenant.tenant_id, Prefix.TENANT),
    projects=select(func.count())
    .where(Project.tenant_id == models.accounts.Tenant.tenant_id)
    .scalar_subquery(),
    agents=_count_clients("agent"),
    services=_count_clients("service"),
)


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
    query = _SUMMARIES.select().where(not_self_test(models.accounts.Tenant.tenant_id))
    page = fetch_page(
        session, query, ("tenants",), by=models.accounts.Tenant.name, limit=limit, token=token
    )
    return page.map(_SUMMARIES.build)


def add_tenant(
    session: Session,
    member: Member,
    name: str,
    *,
    require_signatures: bool,
    audit: AuditContext,
) -> Tenant:
    """Create a tenant on behalf of a platform member. Raises PermissionDenied or ValidationFailed."""
    require(member.role, Permission.TENANTS_WRITE)
    return create_tenant(session, name, require_signatures=require_signatures, audit=audit)


MAX_PENDING = 2**31 - 1
_LIST_SETTINGS = frozenset({"allowed_origins", "redacted_paths"})


@dataclass(frozen=True, slots=True)
class TenantSettings:
    """A tenant's settings.

    Attributes:
        allowed_origins: The browser origins allowed for CORS, sorted.
        max_pending: The limit on pending events in all inboxes and projects, or None for no limit.
        redacted_paths: The payload paths that are hidden from operators, sorted. See `redaction`.
        protocols: The agent protocols that are turned on.
    """

    tenant_id: bytes
    name: str
    require_signatures: bool
    allowed_origins: tuple[str, ...]
    max_pending: int | None
    redacted_paths: tuple[str, ...]
    protocols: tuple[AgentProtocol, ...]

    def to_dict(self) -> dict[str, Any]:
        """Return the settings as a JSON-serialisable dict."""
        return {
            "tenant_id": encode_id(Prefix.TENANT, self.tenant_id),
            "name": self.name,
            "require_signatures": self.require_signatures,
            "allowed_origins": list(self.allowed_origins),
            "max_pending": self.max_pending,
            "redacted_paths": list(self.redacted_paths),
            "protocols": list(map(str, self.protocols)),
        }


_SETTINGS = RowLoader(
    TenantSettings,
    models.accounts.Tenant.__table__,
    protocols=converted(models.accounts.Tenant.protocols, parse_protocols),
)


def load_redacted_paths(session: Session, admin: AdminCaller) -> tuple[str, ...]:
    """Return the payload paths to hide from the caller. Services and tenant admins see everything."""
    if admin.role is None or role_allows(admin.role, Permission.PAYLOADS_UNREDACTED):
        return ()
    query = select(models.accounts.Tenant.redacted_paths).filter_by(tenant_id=admin.tenant_id)
    return tuple(orjson.loads(session.scalar(query) or "[]"))


def read_settings(session: Session, admin: AdminCaller, *, locked: bool = False) -> TenantSettings:
    """Return the settings of the caller's tenant. `locked` locks the row for an update."""
    admin.require(Permission.SETTINGS_WRITE)
    query = _SETTINGS.select().where(models.accounts.Tenant.tenant_id == admin.tenant_id)
    return _SETTINGS.one(session, query.with_for_update() if locked else query)


def change_settings(
    session: Session, admin: AdminCaller, changes: Mapping[str, Any]
) -> TenantSettings:
    """Update the settings named in `changes`, and return all settings.

    Every process applies them within one second. If no value changes, nothing is audited.

    Raises:
        ValidationFailed: `changes` is empty or has an invalid value.
    """
    admin.require(Permission.SETTINGS_WRITE)
    changes = _check_changes(changes)
    before = read_settings(session, admin, locked=True)
    after = replace(before, **changes)
    changed = [name for name in changes if getattr(after, name) != getattr(before, name)]
    if not changed:
        return before
    if "max_pending" in changed:
        check_server_limit(session, "max_pending", after.max_pending)
    row = {name: getattr(after, name) for name in changed}
    for name in _LIST_SETTINGS & row.keys():
        items = list(getattr(after, name))
        row[name] = orjson.dumps(items).decode() if items else None
    if "protocols" in row:
        row["protocols"] = " ".join(after.protocols)
    session.execute(
        update(models.accounts.Tenant)
        .where(models.accounts.Tenant.tenant_id == admin.tenant_id)
        .values(row)
    )
    serialized = after.to_dict()
    reason = ", ".join(f"{name} {orjson.dumps(serialized[name]).decode()}" for name in changed)
    admin.record(session, Action.TENANT_UPDATE, serialized["tenant_id"], reason=reason)
    return after


def check_server_limit(session: Session, name: str, value: int | None) -> None:
    """Raise ValidationFailed if a `max_pending` or `max_in_flight` is above the server's value."""
    maximum = getattr(context(session).limits, name)
    if value is not None and value > maximum:
        raise ValidationFailed.at(
            f"/{name}",
            f"must be at most {maximum}, but is {value}. A tenant can lower the server's limit "
            f"(RESTANTE_{name.upper()}), but cannot raise it",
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
    max_pending = checked.get("max_pending")
    if max_pending is not None and not 1 <= max_pending <= MAX_PENDING:
        raise ValidationFailed.at(
            "/max_pending", f"must be between 1 and {MAX_PENDING}, or null for no tenant-wide limit"
        )
    return checked
