"""Find the sources that have refused a delivery recently."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

from sqlalchemy import func, select

from restante.accounts.operators import Administrator
from restante.permissions.roles import Permission
from restante.session import Session
from restante.sources.counts import REFUSALS
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.sources import source, source_count

REFUSAL_WINDOW = timedelta(hours=24)
"""How long a refusal needs attention. A later success does not mean that it was sent again."""


@dataclass(frozen=True, slots=True)
class RefusingSource:
    """A source, and the time at which it last refused a delivery."""

    public_id: str
    name: str
    refused_at: datetime


def list_refusing_sources(
    session: Session, administrator: Administrator, *, limit: int
) -> list[RefusingSource]:
    """Return up to `limit` sources with a refusal in `REFUSAL_WINDOW`, latest refusal first."""
    administrator.require(Permission.SOURCES_READ)
    refused_at = (
        select(func.max(source_count.c.last_at))
        .where(
            source_count.c.source_id == source.c.source_id,
            source_count.c.outcome.in_([outcome.value for outcome in REFUSALS]),
        )
        .scalar_subquery()
    )
    rows = session.execute(
        select(source.c.source_id, source.c.name, refused_at.label("refused_at"))
        .where(
            source.c.tenant_id == administrator.tenant_id,
            refused_at > database_now(session) - REFUSAL_WINDOW,
        )
        .order_by(refused_at.desc(), source.c.name)
        .limit(limit)
    )
    return [
        RefusingSource(encode_id(Prefix.SOURCE, row.source_id), row.name, row.refused_at)
        for row in rows
    ]
