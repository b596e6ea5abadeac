"""Show a tenant's quotas with their usage, and change them. A tenant cannot change its own."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from sqlalchemy import update

from restante.accounts.operators import Administrator, Operator
from restante.accounts.quotas.counts import COUNT_QUOTAS, count_objects, lock_tenant
from restante.accounts.quotas.limits import (
    PER_PROCESS,
    UNLIMITED,
    Quota,
    QuotaLimits,
    decode_amounts,
    decode_limits,
    encode_limits,
)
from restante.accounts.quotas.volume import load_quotas
from restante.accounts.suspension import record_tenant_action
from restante.accounts.tenants import Tenant, find_tenant
from restante.audit.entries import Action, AuditContext
from restante.permissions.roles import Permission, require
from restante.session import Session
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.accounts import tenant


@dataclass(frozen=True, slots=True)
class QuotaReport:
    """A tenant's limits and usage. The usage lacks the quotas that each process counts."""

    tenant_id: bytes
    limits: QuotaLimits
    usage: Mapping[Quota, int]

    def to_dict(self) -> dict[str, Any]:
        """Return the report as a JSON-serializable dict."""
        return {
            "tenant_id": encode_id(Prefix.TENANT, self.tenant_id),
            "quotas": {str(quota): limit for quota, limit in self.limits.items()},
            "usage": {str(quota): used for quota, used in self.usage.items()},
        }


def load_report(session: Session, tenant_id: bytes) -> QuotaReport:
    """Return a tenant's limits and usage, without a permission check. Objects are counted now."""
    stored = load_quotas(session, tenant_id)
    measured = decode_amounts(stored.quota_usage)
    usage = {quota: measured.get(quota, 0) for quota in Quota if quota not in PER_PROCESS}
    for quota in COUNT_QUOTAS:
        usage[quota] = count_objects(session, quota, [tenant_id]).get(tenant_id, 0)
    return QuotaReport(tenant_id, decode_limits(stored.quota_limits), usage)


def read_own_quotas(session: Session, admin: Administrator) -> QuotaReport:
    """Return the report of the caller's tenant."""
    admin.require(Permission.SETTINGS_WRITE)
    return load_report(session, admin.tenant_id)


def read_tenant_quotas(
    session: Session, operator: Operator, public_id: str, *, locked: bool = False
) -> tuple[Tenant, QuotaReport]:
    """Return a tenant and its report to a platform admin. `locked` locks the limits for an update.

    Raises:
        PermissionDenied: The operator is not a platform admin.
        NotFound: The tenant does not exist.
    """
    require(operator.role, Permission.TENANTS_READ)
    found = find_tenant(session, public_id)
    if locked:
        lock_tenant(session, found.id)
    return found, load_report(session, found.id)


def change_tenant_quotas(
    session: Session, operator: Operator, public_id: str, changes: QuotaLimits, audit: AuditContext
) -> bool:
    """Call `set_limits` on behalf of a platform admin. Raises PermissionDenied or NotFound."""
    require(operator.role, Permission.TENANTS_WRITE)
    return set_limits(session, find_tenant(session, public_id).id, changes, audit)


def set_limits(
    session: Session, tenant_id: bytes, changes: QuotaLimits, audit: AuditContext
) -> bool:
    """Change some limits, without a permission check, and return whether any of them differed.

    A limit may be lower than the usage, and then only prevents growth. The change is written to the
    audit logs of both the platform and the tenant.
    """
    before = decode_limits(lock_tenant(session, tenant_id).quota_limits)
    changed = {quota: limit for quota, limit in changes.items() if limit != before[quota]}
    if not changed:
        return False
    stored = encode_limits({**before, **changed})
    session.execute(
        update(tenant).where(tenant.c.tenant_id == tenant_id).values(quota_limits=stored)
    )
    reason = ", ".join(f"{q} {UNLIMITED if n is None else n}" for q, n in changed.items())
    record_tenant_action(session, tenant_id, Action.TENANT_QUOTA, audit, reason)
    return True
