"""Enforce the quotas on pending events and stored bytes.

A check compares the limit with the usage that a background job has stored in the tenant's row (see
`stats.usage`), plus what the request adds. Publishing reads that row anyway, so the check costs it
no query.

No quota refuses a settlement, although it can store a result, progress or an error. A tenant whose
output of this kind is far beyond `stored_bytes` gets no new claims instead. Payloads never stop
claims, because completing their events frees them.
"""

from __future__ import annotations

from typing import NamedTuple

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.errors import QuotaExceeded
from restante.quotas.limits import (
    Quota,
    QuotaLimits,
    build_error,
    decode_amounts,
    decode_limits,
    format_limit,
)
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.accounts import tenant

MEASURE_SECONDS = 10
"""The time between two measurements. An earlier retry would get the same answer."""
MIN_OUTPUT_BYTES = 4 * 1024**2
"""The output that never stops claims, so that a tenant with a quota of 0 can still drain."""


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


def is_output_excessive(output_bytes: int, limits: QuotaLimits) -> bool:
    """Return whether a tenant's settlements have stored so much that its claims must stop."""
    limit = limits[Quota.STORED_BYTES]
    return limit is not None and output_bytes > max(2 * limit, MIN_OUTPUT_BYTES)


def build_claim_error(limit: int) -> QuotaExceeded:
    """Return the error for a claim while the tenant's output is excessive."""
    return QuotaExceeded(
        "The stored results, progress and errors are more than twice the tenant's stored_bytes "
        f"quota of {format_limit(Quota.STORED_BYTES, limit)}, so no events were claimed. Erase "
        "events with large results, or ask a platform admin to raise the quota.",
        quota=Quota.STORED_BYTES.value,
        limit=limit,
        retry_after_seconds=MEASURE_SECONDS,
    )


def load_quotas(session: Session, tenant_id: bytes) -> TenantQuotas:
    """Read a tenant's limits and usage, for a write that looks up no recipients."""
    return _SELECT.first(session, {"tenant": tenant_id}) or TenantQuotas()


_SELECT = CompiledStatement(
    select(tenant.c.quota_limits, tenant.c.quota_usage).where(
        tenant.c.tenant_id == bindparam("tenant")
    ),
    TenantQuotas,
)
