"""Count the events that have entered each inbox, by project and minute.

An application can publish inside its own transaction, where no server process sees it happen. So
arrivals are counted from the events' rows. Each inbox has a mark: the last sequence number that was
counted. The mark moves in the transaction that adds the counts, so every event counts once.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import bindparam, func, insert, or_, select
from sqlalchemy.orm import Session

from restante.ids import not_self_test
from restante.models.inbox import Inbox, InboxEvent
from restante.models.stats import ArrivalMark
from restante.reporting.stats.counters import ActivityCounts, CounterKey, add_counts
from restante.reporting.stats.slots import upsert
from restante.storage.lookups import load_tenant_ids
from restante.storage.numbering import Numbering
from restante.storage.transaction import retry_on_duplicate

INBOXES_PER_BATCH = 100
EVENTS_PER_BATCH = 20_000


@dataclass(frozen=True, slots=True)
class ArrivalBatch:
    """Arrivals that were counted but are not saved yet.

    Attributes:
        marks: Each inbox's stored mark (None if it has none) and its new mark.
        next_after: The id after which the next batch starts, or None if this is the last one.
    """

    counts: Mapping[CounterKey, ActivityCounts]
    marks: Mapping[bytes, tuple[int | None, int]]
    next_after: bytes | None


def count_arrivals(
    session: Session, after: bytes, only: Sequence[bytes] | None = None
) -> ArrivalBatch:
    """Count up to 20,000 new events in the inboxes after an id, or `only` in some, without locks."""
    chosen = () if only is None else [Inbox.recipient_id.in_(only)]
    inboxes = session.execute(_WITH_NEW_EVENTS.where(*chosen), {"after": after}).all()
    marks, ranges, budget = {}, [], EVENTS_PER_BATCH
    for row in inboxes:
        numbering, start = Numbering(row.head, row.skips), row.mark or 0
        end = numbering.advance(start, budget)
        marks[row.recipient_id] = (row.mark, end)
        ranges.append(
            (InboxEvent.recipient_id == row.recipient_id)
            & InboxEvent.sequence_number.between(start + 1, end)
        )
        budget -= min(budget, numbering.count(after=start))
        if end == row.head:
            after = row.recipient_id
        if not budget:
            break
    query = _COUNTS.group_by(_MINUTE[session.connection().dialect.name])
    rows = session.execute(query.where(or_(*ranges))) if ranges else ()
    counts = {
        CounterKey(recipient_id, project_id, at.replace(second=0, microsecond=0)): ActivityCounts(n)
        for recipient_id, project_id, at, n in rows
    }
    has_more = not budget or len(inboxes) == INBOXES_PER_BATCH
    return ArrivalBatch(counts, marks, after if has_more else None)


def count_unsampled(session: Session, ids: Collection[bytes]) -> list[tuple[bytes, int, datetime]]:
    """Count the arrivals of up to 100 inboxes that the history lacks, without reading their events.

    Returns:
        The id of each inbox that has any, their number, and the time of the last one.
    """
    query = _WITH_NEW_EVENTS.add_columns(Inbox.changed_at).where(Inbox.recipient_id.in_(ids))
    return [
        (
            row.recipient_id,
            Numbering(row.head, row.skips).count(after=row.mark or 0),
            row.changed_at,
        )
        for row in (session.execute(query, {"after": b""}) if ids else ())
        if row.changed_at
    ]


def save_arrivals(session: Session, batch: ArrivalBatch) -> None:
    """Add a batch to the history, except for inboxes that another process has counted meanwhile."""
    ids = sorted(load_tenant_ids(session, list(batch.marks)))
    stored = {
        row.recipient_id: row.sequence_number
        for row in session.execute(_LOCK_MARKS, {"recipients": ids})
    }
    marks = {
        id_: {"recipient_id": id_, "sequence_number": batch.marks[id_][1]}
        for id_ in ids
        if stored.get(id_) == batch.marks[id_][0]
    }
    if first_marks := [row for id_, row in marks.items() if id_ not in stored]:
        # Another process may be first. The retry finds its mark.
        with retry_on_duplicate():
            session.execute(insert(ArrivalMark), first_marks)
    moved = [row for id_, row in marks.items() if id_ in stored]
    upsert(session, ArrivalMark.__table__, moved, replaced=["sequence_number"])
    add_counts(session, {key: n for key, n in batch.counts.items() if key.recipient_id in marks})


_WITH_NEW_EVENTS = (
    select(
        Inbox.recipient_id,
        Inbox.head,
        Inbox.skips,
        ArrivalMark.sequence_number.label("mark"),
    )
    .outerjoin(ArrivalMark, ArrivalMark.recipient_id == Inbox.recipient_id)
    .where(
        Inbox.recipient_id > bindparam("after"),
        not_self_test(Inbox.recipient_id),
        Inbox.head > func.coalesce(ArrivalMark.sequence_number, 0),
    )
    .order_by(Inbox.recipient_id)
    .limit(INBOXES_PER_BATCH)
)
_MINUTE = {
    "mysql": func.to_seconds(InboxEvent.available_at).op("DIV")(60),
    "sqlite": func.substr(InboxEvent.available_at, 1, len("2026-11-30 12:00")),
}
_GROUPS = (InboxEvent.recipient_id, InboxEvent.project_id)
_COUNTS = (
    select(*_GROUPS, func.min(InboxEvent.available_at), func.count())
    .with_hint(InboxEvent, "FORCE INDEX (PRIMARY)", "mysql")
    .group_by(*_GROUPS)
)
_LOCK_MARKS = (
    select(ArrivalMark.__table__)
    .where(ArrivalMark.recipient_id.in_(bindparam("recipients", expanding=True)))
    .order_by(ArrivalMark.recipient_id)
    .with_for_update()
)
