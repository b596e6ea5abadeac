"""Enforce the quotas on pending events and stored bytes.

A check compares the limit with the usage that a background job has stored in the tenant's row (see
`stats.usage`), plus the request's net `Growth`. Publishing reads that row anyway, so the check costs
it no query. `storage.tables.policies` defines which bytes count.

No quota refuses a settlement, although it can store a result, progress or an error. A tenant whose
output of this kind is far beyond `stored_bytes` gets no new claims instead. Payloads never stop
claims, because completing their events frees them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from sqlalchemy import bindparam, select

from restante.accounts.quotas.limits import (
    Quota,
    QuotaLimits,
    build_error,
    decode_amounts,
    decode_limits,
    format_limit,
)
from restante.errors import QuotaExceeded
from restante.session import Session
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


CountFreed = Callable[[Session], int]


@dataclass(slots=True)
class Growth:
    """The pending events and stored bytes that one request adds, minus those that it frees.

    Attributes:
        quotas: The tenant's quotas, if the request has already read them.
        count_freed_events: A query for further events that the request frees. It runs only if the
            request would otherwise be refused.
        count_freed_bytes: The same for bytes.
    """

    tenant_id: bytes
    events: int = 0
    size: int = 0
    quotas: TenantQuotas | None = None
    count_freed_events: CountFreed | None = None
    count_freed_bytes: CountFreed | None = None

    def check(self, session: Session) -> None:
        """Raise QuotaExceeded if the request raises the tenant's usage to more than a quota."""
        self.check_events(session)
        self.check_bytes(session)

    def check_events(self, session: Session) -> None:
        """Check only `pending_events`. Call it before the events are written."""
        self._check(session, Quota.PENDING_EVENTS, self.events, self.count_freed_events)

    def check_bytes(self, session: Session) -> None:
        """Check only `stored_bytes`."""
        self._check(session, Quota.STORED_BYTES, self.size, self.count_freed_bytes)

    def _check(self, session: Session, quota: Quota, added: int, freed: CountFreed | None) -> None:
        if added <= 0:
            return
        self.quotas = self.quotas or load_quotas(session, self.tenant_id)
        if (limit := decode_limits(self.quotas.quota_limits)[quota]) is None:
            return
        room = max(limit - decode_amounts(self.quotas.quota_usage).get(quota, 0), 0)
        if added > room and (freed is None or added - freed(session) > room):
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
