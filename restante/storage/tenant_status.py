"""The status of a tenant, and the SQL condition that keeps jobs away from suspended tenants."""

from __future__ import annotations

from functools import cache

from sqlalchemy import ColumnElement, FromClause, Table, bindparam, literal_column, select
from sqlalchemy.orm import Session

from restante.models import Model
from restante.models.accounts import Tenant, TenantStatus
from restante.models.policies import POLICIES

_STATUS = select(Tenant.status).where(Tenant.tenant_id == bindparam("tenant"))


def load_tenant_status(session: Session, tenant_id: bytes) -> TenantStatus | None:
    """Return a tenant's status, or None if the tenant does not exist."""
    return session.scalar(_STATUS, {"tenant": tenant_id})


@cache
def not_suspended(model: type[Model]) -> ColumnElement[bool]:
    """Return the condition that a row of `table` does not belong to a suspended tenant.

    It costs one lookup by key for each table between the row and its tenant. These are scalar
    subqueries, which no optimiser turns into a join that would start from the tenants.
    """
    return _is_suspended(model.__table__, model.__table__).is_not(True)


def _is_suspended(table: Table, rows: FromClause) -> ColumnElement[bool]:
    """Return an expression that is true, false, or NULL for a row without a tenant."""
    if table is Tenant.__table__:
        return rows.c.status != literal_column(f"'{TenantStatus.ACTIVE}'")
    result: ColumnElement[bool] | None = None
    for owner in POLICIES[table].owners:
        parent = owner.parent.table.alias()
        lookup = (
            select(_is_suspended(owner.parent.table, parent))
            .where(parent.c[owner.parent.name] == rows.c[owner.column])
            .correlate(rows)
            .scalar_subquery()
        )
        result = lookup if result is None else result | lookup
    if result is None:
        raise ValueError(f"The rows of {table.name} belong to no tenant.")
    return result
