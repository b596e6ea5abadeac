"""Enforce the quotas on the numbers of agents, services, projects, rooms, schedules and sources.

They are exact, because a creation holds the lock of the tenant's row until it commits. Publishing,
claiming and authenticating read that row without a lock, so they never wait for a creation.

The row holds an upper bound of each number. A creation raises it and a deletion leaves it as it is,
so the objects need to be counted only when the bound reaches the limit.
"""

from __future__ import annotations

from collections.abc import Collection

from sqlalchemy import ColumnElement, Row, Select, Table, bindparam, func, select, update

from restante.accounts.quotas import limits
from restante.errors import NotFound
from restante.session import Session
from restante.storage.tables.accounts import principal, project, tenant
from restante.storage.tables.coordination import room
from restante.storage.tables.schedules import schedule
from restante.storage.tables.sources import source


def lock_tenant(session: Session, tenant_id: bytes) -> Row[str | None, str | None]:
    """Lock a tenant's row, and return its `quota_limits` and `quota_bounds`. Raises NotFound.

    Call this before checking that a name is free. Otherwise the second of two concurrent creations
    with the same name could be told that the quota is used up, instead of that the object exists.
    """
    query = select(tenant.c.quota_limits, tenant.c.quota_bounds).where(
        tenant.c.tenant_id == tenant_id
    )
    row = session.execute(query.with_for_update()).first()
    if row is None:
        raise NotFound("The tenant does not exist.")
    return row


def reserve_object(session: Session, tenant_id: bytes, quota: limits.Quota) -> None:
    """Count one more object against a quota. Call this just before inserting the object.

    Raises:
        QuotaExceeded: The tenant has no room for the object.
        NotFound: The tenant does not exist.
    """
    row = lock_tenant(session, tenant_id)
    limit, bounds = (
        limits.decode_limits(row.quota_limits)[quota],
        limits.decode_amounts(row.quota_bounds),
    )
    used = bounds.get(quota)
    if used is None or (limit is not None and used >= limit):
        used = count_objects(session, quota, [tenant_id]).get(tenant_id, 0)
    if limit is not None and used >= limit:
        raise limits.build_error(quota, limit)
    bounds[quota] = used + 1
    session.execute(
        update(tenant)
        .where(tenant.c.tenant_id == tenant_id)
        .values(quota_bounds=limits.encode_amounts(bounds))
    )


def count_objects(
    session: Session, quota: limits.Quota, tenant_ids: Collection[bytes]
) -> dict[bytes, int]:
    """Return the number of objects by tenant id. Tenants that have none are left out."""
    rows = session.execute(_COUNTS[quota], {"tenants": list(tenant_ids)})
    return dict(rows.all())


def _select_counts(table: Table, *conditions: ColumnElement[bool]) -> Select[bytes, int]:
    return (
        select(table.c.tenant_id, func.count())
        .where(table.c.tenant_id.in_(bindparam("tenants", expanding=True)), *conditions)
        .group_by(table.c.tenant_id)
    )


def _select_client_counts(kind: str) -> Select[bytes, int]:
    return _select_counts(
        principal, principal.c.kind == kind, principal.c.status != "removed"
    ).with_hint(
        principal, "FORCE INDEX (ix_restante_principal_tenant_id_kind_status_paused)", "mysql"
    )


_COUNTS = {
    limits.Quota.AGENTS: _select_client_counts("agent"),
    limits.Quota.SERVICES: _select_client_counts("service"),
    limits.Quota.PROJECTS: _select_counts(project),
    limits.Quota.ROOMS: _select_counts(room),
    limits.Quota.SCHEDULES: _select_counts(schedule),
    limits.Quota.SOURCES: _select_counts(source),
}
COUNT_QUOTAS = tuple(_COUNTS)
