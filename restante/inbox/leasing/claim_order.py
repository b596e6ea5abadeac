"""Lock the events that a claim takes: highest priority first, then lowest sequence number.

Concurrent claims skip each other's rows, so a claim must lock only the rows that it takes. Within
one project a single range of `queue_entry` does that. No key is ordered across projects, so a claim over
several projects merges their queues without locks and then locks the first rows by primary key
(docs/explanation/decisions.md#claim-from-one-index-range).
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import chain, islice
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, bindparam, select
from sqlalchemy.orm import Session

from restante.inbox.events import indexes
from restante.inbox.events.rows import IS_LISTED, columns_of, select_by_pk
from restante.lifecycle import EventRow, State
from restante.models.inbox import InboxEvent, QueueEntry
from restante.models.types import AnySelect
from restante.permissions.principal import CachedProject
from restante.storage.clock import utc_now
from restante.storage.delivery_session import get_connection
from restante.storage.mysql.oceanbase import is_oceanbase
from restante.storage.statements import CompiledStatement

SPARE_CANDIDATES = 16
"""Candidates offered beyond the limit, so that skipping other claims' rows costs no round trip."""

MAX_CANDIDATES = 500
"""The most candidates that one statement lists."""

_QUEUE_START = {"after_rank": -1_000, "after_number": 0}


class ClaimCandidateRow(NamedTuple):
    """A claimable event that is not locked yet. Rows sort in claim order."""

    rank: int
    sequence_number: int


Peek = CompiledStatement[ClaimCandidateRow]
"""A statement that reads one page of a project's claimable events, without locks."""


@dataclass(slots=True, eq=False)
class ClaimableRow(EventRow):
    """An event's locked row, and the database's time at the start of the statement that locked it.

    Unlike a `LockedEvent`, it has no envelope, because `event_content` is not locked. A request that
    waits for the event's outcome writes to that table, and must not make claims skip the event.
    """

    read_at: datetime


class ClaimQuery(NamedTuple):
    """An inbox, the projects to claim from and the maximum number of events."""

    recipient_id: bytes
    projects: Sequence[CachedProject]
    limit: int


def lock_next(
    session: Session, queries: Sequence[ClaimQuery]
) -> dict[bytes, Sequence[ClaimableRow]]:
    """Lock the next claimable events that no other transaction holds, without waiting.

    Each query is for a different inbox. All queries for a single project share one round trip.

    Returns:
        The locked rows in claim order, by recipient id. Nothing waits, so `read_at` is current.
    """
    if is_oceanbase(get_connection(session).dialect):
        # Its LIMIT also counts skipped rows, so a statement must list only rows that it may take.
        return {
            query.recipient_id: lock_matching(session, query, _PEEK, spare=0)
            for query in queries
            if query.projects
        }
    single = [query for query in queries if len(query.projects) == 1]
    results = _LOCK_RANGE.rows_for_each(
        session,
        [
            {"recipient": recipient_id, "project": project.id, "max_rows": limit}
            for recipient_id, (project,), limit in single
        ],
    )
    locked = {query.recipient_id: rows for query, rows in zip(single, results, strict=True)}
    for query in queries:
        if len(query.projects) > 1:
            locked[query.recipient_id] = lock_matching(
                session, query, _PEEK, spare=SPARE_CANDIDATES
            )
    return locked


def lock_last(
    session: Session, query: ClaimQuery, *, excluding: Sequence[ClaimableRow]
) -> Sequence[ClaimableRow]:
    """Lock the last claimable events without waiting, and return them in sequence order."""
    inbox = {"recipient": query.recipient_id}
    pages = _PEEK_LAST.rows_for_each(
        session,
        [inbox | {"project": project.id, "size": query.limit} for project in query.projects],
    )
    last = heapq.nlargest(query.limit, chain.from_iterable(pages))
    numbers = {row.sequence_number for row in last} - {row.sequence_number for row in excluding}
    if not numbers:
        return []
    return _LOCK_LISTED.rows(session, inbox | {"numbers": sorted(numbers), "max_rows": query.limit})


def lock_matching(
    session: Session,
    query: ClaimQuery,
    peek: Peek,
    *,
    spare: int = 0,
    excluding: Collection[int] = (),
) -> list[ClaimableRow]:
    """Lock the first events that `peek` finds in any of the projects, without waiting.

    `excluding` has the sequence numbers of the events that the transaction has already locked.
    """
    recipient_id, projects, limit = query
    found = _merged_queue(session, peek, recipient_id, projects, limit + SPARE_CANDIDATES)
    queue = (candidate for candidate in found if candidate.sequence_number not in excluding)
    locked: list[ClaimableRow] = []
    candidates: list[ClaimCandidateRow] = []
    while remaining := limit - len(locked):
        wanted = min(remaining + spare, MAX_CANDIDATES)
        spare *= 2
        candidates += islice(queue, max(0, wanted - len(candidates)))
        if not candidates:
            break
        # The statement locks in sequence order and stops at the limit. That is the claim order only
        # within one rank, so a batch of mixed ranks has no spare candidates.
        same_rank = sum(1 for candidate in candidates if candidate.rank == candidates[0].rank)
        size = max(remaining, same_rank)
        batch, candidates = candidates[:size], candidates[size:]
        numbers = [candidate.sequence_number for candidate in batch]
        rows = _LOCK_LISTED.rows(
            session, {"recipient": recipient_id, "numbers": numbers, "max_rows": remaining}
        )
        by_number = {row.sequence_number: row for row in rows}
        locked += [by_number[number] for number in numbers if number in by_number]
    return locked


def select_claimable(*columns: Any) -> AnySelect:
    """Select columns of the claimable events of `recipient` in `project`, in claim order."""
    return _in_claim_order(indexes.select_events(QueueEntry.__table__, *columns))


def build_peek(condition: ColumnElement[bool]) -> Peek:
    """Build the statement that finds the claimable events whose rows meet a condition."""
    return _page_queue(select_claimable(_RANK, _NUMBER).where(condition))


def _page_queue(query: AnySelect) -> Peek:
    is_after = (bindparam("after_rank") < _RANK) | (
        (bindparam("after_rank") == _RANK) & (bindparam("after_number") < _NUMBER)
    )
    return CompiledStatement(query.where(is_after).limit(bindparam("size")), ClaimCandidateRow)


def _in_claim_order(query: AnySelect) -> AnySelect:
    return (
        query.with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")
        .where(
            QueueEntry.recipient_id == bindparam("recipient"),
            QueueEntry.project_id == bindparam("project"),
            QueueEntry.state == State.CLAIMABLE.value,
        )
        .order_by(_RANK, _NUMBER)
    )


def _merged_queue(
    session: Session,
    peek: Peek,
    recipient_id: bytes,
    projects: Sequence[CachedProject],
    expected: int,
) -> Iterator[ClaimCandidateRow]:
    """Iterate over the claimable events that `peek` finds, in claim order, without locks.

    The first pages of all projects are read in one round trip and hold about `expected` rows.
    """
    size = expected // len(projects) + 1
    queries = [
        {"recipient": recipient_id, "project": project.id, "size": size, **_QUEUE_START}
        for project in projects
    ]
    pages = peek.rows_for_each(session, queries)
    return heapq.merge(
        *(
            _project_queue(session, peek, query, page)
            for query, page in zip(queries, pages, strict=True)
        )
    )


def _project_queue(
    session: Session, peek: Peek, query: dict[str, Any], page: Sequence[ClaimCandidateRow]
) -> Iterator[ClaimCandidateRow]:
    """Yield a project's first page, then read further pages on demand, doubling the total."""
    yield from page
    read = len(page)
    while len(page) == query["size"]:
        query = query | {
            "after_rank": page[-1].rank,
            "after_number": page[-1].sequence_number,
            "size": min(read, MAX_CANDIDATES),
        }
        page = peek.rows(session, query)
        read += len(page)
        yield from page


_RANK, _NUMBER = QueueEntry.rank, QueueEntry.sequence_number
_PEEK = _page_queue(_in_claim_order(select(_RANK, _NUMBER)))
_PEEK_LAST = CompiledStatement(
    _in_claim_order(select(_RANK, _NUMBER))
    .order_by(None)
    .order_by(_RANK.desc(), _NUMBER.desc())
    .limit(bindparam("size")),
    ClaimCandidateRow,
)
_COLUMNS = columns_of(ClaimableRow, InboxEvent.__table__, read_at=utc_now())
_LOCK_RANGE = CompiledStatement(
    # The event's row is the source of truth, so check its state as well as the entry's.
    select_claimable(*_COLUMNS)
    .where(InboxEvent.state == State.CLAIMABLE.value)
    .limit(bindparam("max_rows"))
    .with_for_update(skip_locked=True),
    ClaimableRow,
)
_LOCK_LISTED = CompiledStatement(
    select_by_pk(*_COLUMNS)
    .where(
        *IS_LISTED,
        # MySQL and MariaDB unlock a row that fails this condition.
        InboxEvent.state == State.CLAIMABLE.value,
    )
    .order_by(InboxEvent.sequence_number)
    .limit(bindparam("max_rows"))
    .with_for_update(skip_locked=True),
    ClaimableRow,
)
