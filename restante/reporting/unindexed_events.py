"""Find the newest events of a tenant, which the search index does not have yet."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from sqlalchemy import ColumnElement, or_

from restante.inbox.rows import select_by_pk
from restante.inbox.search_index import UnindexedRange, select_ranges
from restante.session import Session
from restante.storage.tables.inbox import agent_inbox, inbox

MAX_EVENTS = 10_000
"""The number of unindexed events that a search reads."""
MAX_INBOXES = 1_000
CHUNK_SIZE = 100


@dataclass(frozen=True, slots=True)
class UnindexedEvents:
    """The unindexed events that a search reads. `is_partial` says that there are more."""

    ranges: list[UnindexedRange]
    is_partial: bool = False

    def conditions(self) -> Iterator[ColumnElement[bool]]:
        """Yield conditions on the primary key of `agent_inbox`, one for each query."""
        event = agent_inbox.c
        for start in range(0, len(self.ranges), CHUNK_SIZE):
            yield or_(
                *(
                    (event.recipient_id == each.recipient_id)
                    & event.sequence_number.between(each.mark + 1, each.head)
                    for each in self.ranges[start : start + CHUNK_SIZE]
                )
            )


def find_unindexed(
    session: Session, tenant_id: bytes, recipient_id: bytes | None = None
) -> UnindexedEvents:
    """Return the unindexed events of a tenant or of one of its inboxes, up to MAX_EVENTS.

    Call this before reading the index. An event that is indexed in between is then found twice,
    and not missed.
    """
    ranges = _load_ranges(session, tenant_id, recipient_id)
    is_partial, ranges = len(ranges) > MAX_INBOXES, ranges[:MAX_INBOXES]
    ranges.sort(key=lambda each: each.head - each.mark)
    budget, number = MAX_EVENTS, agent_inbox.c.sequence_number
    for position, each in enumerate(ranges):
        share = budget // (len(ranges) - position)
        budget -= min(share, each.head - each.mark)
        if each.head - each.mark > share:  # Count the rows, because a restore skips numbers.
            first_skipped = session.scalar(
                select_by_pk(number)
                .where(agent_inbox.c.recipient_id == each.recipient_id, number > each.mark)
                .order_by(number.desc())
                .offset(share)
                .limit(1)
            )
            if first_skipped is not None:
                ranges[position], is_partial = each._replace(mark=first_skipped), True
    return UnindexedEvents(ranges, is_partial)


def _load_ranges(
    session: Session, tenant_id: bytes, recipient_id: bytes | None
) -> list[UnindexedRange]:
    """Read the inboxes, most recently changed first, until a long run of them is indexed."""
    query = select_ranges().where(inbox.c.tenant_id == tenant_id)
    if recipient_id is None:
        hint = "FORCE INDEX (ix_restante_inbox_tenant_id_changed_at)"
        query = query.with_hint(inbox, hint, "mysql").order_by(inbox.c.changed_at.desc())
    else:
        query = query.where(inbox.c.recipient_id == recipient_id)
    for limit in (CHUNK_SIZE, MAX_INBOXES + 1):
        rows = [UnindexedRange(*row) for row in session.execute(query.limit(limit))]
        if len(rows) < limit or all(row.mark >= row.head for row in rows[limit // 2 :]):
            break
    return [row for row in rows if row.mark < row.head]
