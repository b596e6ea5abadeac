"""Count each source's deliveries by outcome.

Every outcome has its own row, so counting forged requests never locks a row that a valid delivery
needs.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

from sqlalchemy import delete, func, select, update
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.ids import Prefix, encode_id
from restante.models.sources import REFUSALS, Outcome, Source, SourceCount
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.loading import change_rows, insert_many

MAX_DETAIL_CHARACTERS = 500


def create_counts(session: Session, source_id: bytes) -> None:
    """Start a new source's counts at zero."""
    rows = [{"source_id": source_id, "outcome": outcome.value} for outcome in sorted(Outcome)]
    insert_many(session, SourceCount, rows)


def add_count(
    session: Session, source_id: bytes, outcome: Outcome, detail: str, deliveries: int = 1
) -> bool:
    """Add to one count. Returns False if the source has been deleted."""
    statement = update(SourceCount).values(
        deliveries=SourceCount.deliveries + deliveries,
        last_at=database_now(session),
        last_detail=detail[:MAX_DETAIL_CHARACTERS],
    )
    return bool(change_rows(session, statement.filter_by(source_id=source_id, outcome=outcome)))


def delete_counts(session: Session, source_id: bytes) -> None:
    """Delete a source's counts."""
    session.execute(delete(SourceCount).where(SourceCount.source_id == source_id))


REFUSAL_WINDOW = timedelta(hours=24)
"""How long a refusal needs attention. A later success does not mean that it was sent again."""


@dataclass(frozen=True, slots=True)
class RefusingSource:
    """A source, and the time at which it last refused a delivery."""

    public_id: str
    name: str
    refused_at: datetime


def list_refusing_sources(
    session: Session, admin: AdminCaller, *, limit: int
) -> list[RefusingSource]:
    """Return up to `limit` sources with a refusal in `REFUSAL_WINDOW`, latest refusal first."""
    admin.require(Permission.SOURCES_READ)
    refused_at = (
        select(func.max(SourceCount.last_at))
        .where(
            SourceCount.source_id == Source.source_id,
            SourceCount.outcome.in_([outcome.value for outcome in REFUSALS]),
        )
        .scalar_subquery()
    )
    rows = session.execute(
        select(Source.source_id, Source.name, refused_at.label("refused_at"))
        .where(
            Source.tenant_id == admin.tenant_id,
            refused_at > database_now(session) - REFUSAL_WINDOW,
        )
        .order_by(refused_at.desc(), Source.name)
        .limit(limit)
    )
    return [
        RefusingSource(encode_id(Prefix.SOURCE, row.source_id), row.name, row.refused_at)
        for row in rows
    ]
