"""Count each source's deliveries by outcome.

Every outcome has its own row, so counting forged requests never locks a row that a valid delivery
needs.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import delete, select, update
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.dismissals import ALERT_LIFETIME, renew_dismissal
from restante.ids import Prefix, encode_id
from restante.models.sources import REFUSALS, Outcome, Source, SourceCount
from restante.models.types import AnySelect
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
    now = database_now(session)
    statement = update(SourceCount).values(
        deliveries=SourceCount.deliveries + deliveries,
        last_at=now,
        last_detail=detail[:MAX_DETAIL_CHARACTERS],
    )
    if outcome in REFUSALS:
        statement = statement.values(_renew_dismissal(session, source_id, outcome, now))
    return bool(change_rows(session, statement.filter_by(source_id=source_id, outcome=outcome)))


def _renew_dismissal(
    session: Session, source_id: bytes, cause: Outcome, now: datetime
) -> dict[str, datetime | None]:
    """Return the column that a new refusal changes if its alert is dismissed."""
    columns = SourceCount.outcome, SourceCount.last_at, SourceCount.dismissed_at
    rows = session.execute(select(*columns).filter_by(source_id=source_id))
    counts = {row.outcome: row for row in rows}
    if cause not in counts or counts[cause].dismissed_at is None:
        return {}
    successes = [row.last_at for row in counts.values() if row.outcome not in REFUSALS]
    dismissed_at = renew_dismissal(
        counts[cause].dismissed_at,
        now,
        previous_at=counts[cause].last_at,
        succeeded_at=max(filter(None, successes), default=None),
    )
    return {"dismissed_at": dismissed_at}


def delete_counts(session: Session, source_id: bytes) -> None:
    """Delete a source's counts."""
    session.execute(delete(SourceCount).where(SourceCount.source_id == source_id))


@dataclass(frozen=True, slots=True)
class RefusingSource:
    """A source, with the time and the cause of the last refusal whose alert is not dismissed."""

    public_id: str
    name: str
    refused_at: datetime
    cause: Outcome


def list_refusing_sources(
    session: Session, admin: AdminCaller, *, limit: int
) -> list[RefusingSource]:
    """Return up to `limit` sources with a refusal in the last day, latest refusal first.

    A later success does not end the alert, because the refused delivery may not have been sent again.
    """
    admin.require(Permission.SOURCES_READ)
    query = _select_refusals(session, admin).add_columns(Source.name, SourceCount.last_at)
    query = query.order_by(SourceCount.last_at.desc(), Source.name).limit(limit * len(REFUSALS))
    sources = dict[bytes, RefusingSource]()
    for source_id, cause, name, refused_at in session.execute(query):
        public_id = encode_id(Prefix.SOURCE, source_id)
        sources.setdefault(source_id, RefusingSource(public_id, name, refused_at, cause))
    return list(sources.values())[:limit]


def dismiss_refusals(session: Session, admin: AdminCaller, public_ids: Collection[str]) -> None:
    """Hide the alert about the refusals of some sources. Another cause raises it again."""
    admin.require(Permission.EVENTS_DISCARD)
    dismiss, chosen = update(SourceCount).values(dismissed_at=database_now(session)), set[str]()
    for source_id, cause in sorted(session.execute(_select_refusals(session, admin))):
        if (public_id := encode_id(Prefix.SOURCE, source_id)) in public_ids:
            session.execute(dismiss.filter_by(source_id=source_id, outcome=cause))
            chosen.add(public_id)
    for public_id in sorted(chosen):
        admin.record(session, Action.ALERT_DISMISS, public_id, reason="Refused deliveries")


def _select_refusals(session: Session, admin: AdminCaller) -> AnySelect:
    """Select the source id and the cause of each recent refusal whose alert is not dismissed."""
    return (
        select(SourceCount.source_id, SourceCount.outcome)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .with_hint(Source, "FORCE INDEX (uq_restante_source_tenant_id_name)", "mysql")
        .with_hint(SourceCount, "FORCE INDEX (PRIMARY)", "mysql")
        .join_from(Source, SourceCount, SourceCount.source_id == Source.source_id)
        .where(Source.tenant_id == admin.tenant_id, SourceCount.dismissed_at.is_(None))
        .where(SourceCount.outcome.in_([outcome.value for outcome in REFUSALS]))
        .where(SourceCount.last_at > database_now(session) - ALERT_LIFETIME)
    )
