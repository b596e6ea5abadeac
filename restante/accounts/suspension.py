"""Suspend and resume a tenant.

Only the tenant's status changes. Requests and background jobs read it, so resuming loses nothing.
"""

from __future__ import annotations

from sqlalchemy.orm import Session

from restante.accounts.caps import lock_tenant_row
from restante.accounts.tenants import get_tenant
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.ids import Prefix, encode_id
from restante.models.accounts import Tenant, TenantStatus
from restante.models.members import Member
from restante.permissions.roles import Permission, require
from restante.storage.clock import database_now


def set_suspended(
    session: Session,
    id_or_name: str,
    *,
    suspended: bool,
    audit: AuditContext,
    reason: str | None = None,
) -> tuple[Tenant, bool]:
    """Suspend or resume a tenant, without a permission check.

    Returns:
        The tenant, and whether its status changed. Only a change is audited.

    Raises:
        NotFound: There is no such tenant, or it is being deleted.
    """
    found = lock_tenant(session, id_or_name)
    status = TenantStatus.SUSPENDED if suspended else TenantStatus.ACTIVE
    if found.status is status:
        return found, False
    save_status(session, found, status)
    action = Action.TENANT_SUSPEND if suspended else Action.TENANT_RESUME
    for chain in (None, found.id):  # The platform's log and the tenant's.
        record(session, chain, audit, action, found.public_id, reason=reason)
    return found, True


def change_suspension(
    session: Session, member: Member, id_or_name: str, *, suspended: bool, audit: AuditContext
) -> Tenant:
    """Suspend or resume a tenant for a platform admin. Raises PermissionDenied or NotFound."""
    require(member.role, Permission.TENANTS_SUSPEND if suspended else Permission.TENANTS_WRITE)
    return set_suspended(session, id_or_name, suspended=suspended, audit=audit)[0]


def lock_tenant(session: Session, id_or_name: str, *, even_if_deleting: bool = False) -> Tenant:
    """Lock a tenant's row and return its current state. Raises NotFound like `get_tenant`."""
    tenant_id = get_tenant(session, id_or_name, even_if_deleting=even_if_deleting).id
    lock_tenant_row(session, tenant_id)
    public_id = encode_id(Prefix.TENANT, tenant_id)
    return get_tenant(session, public_id, even_if_deleting=even_if_deleting)


def save_status(session: Session, tenant: Tenant, status: TenantStatus) -> None:
    """Change the status of a locked tenant."""
    tenant.status, tenant.status_changed_at = status, database_now(session)
    session.flush()
