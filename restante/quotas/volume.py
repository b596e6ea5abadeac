"""Enforce the quotas on pending events and stored bytes.

A check compares the limit with the usage that a background job has stored in the tenant's row (see
`stats.usage`), plus what the request adds. Publishing reads that row anyway, so the check costs it
no query.
"""

from __future__ import annotations

from typing import NamedTuple

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.quotas.limits import Quota, build_error, decode_amounts, decode_limits
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.accounts import tenant

MEASURE_SECONDS = 10
"""The time between two measurements. An earlier retry would get the same answer."""


class TenantQuotas(NamedTuple):
    """A tenant's limits and its last measured usage, as they are stored."""

    quota_limits: str | None = None
    quota_usage: str | None = None

    def check_room(self, *, events: int = 0, size: int = 0) -> None:
        """Raise QuotaExceeded unless the tenant has room for `events` more events and `size` bytes."""
        limits, usage = decode_limits(self.quota_limits), decode_amounts(self.quota_usage)
        for quota, added in ((Quota.PENDING_EVENTS, events), (Quota.STORED_BYTES, size)):
            limit = limits[quota]
            if added > 0 and limit is not None and usage.get(quota, 0) + added > limit:
                raise build_error(quota, limit, MEASURE_SECONDS)


def load_quotas(session: Session, tenant_id: bytes) -> TenantQuotas:
    """Read a tenant's limits and usage, for a write that looks up no recipients."""
    return _SELECT.first(session, {"tenant": tenant_id}) or TenantQuotas()


_SELECT = CompiledStatement(
    select(tenant.c.quota_limits, tenant.c.quota_usage).where(
        tenant.c.tenant_id == bindparam("tenant")
    ),
    TenantQuotas,
)
