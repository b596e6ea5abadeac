"""Receipts: what became of what a producer published."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.context import PAGE_BYTES, PAGE_EXAMINED
from restante.errors import InsufficientScope, NotFound
from restante.inbox import failures, rows
from restante.inbox.cancel import check_visible
from restante.inbox.envelope import instant
from restante.inbox.page_size import ITEM_OVERHEAD_BYTES
from restante.inbox.publishing.publication import hash_key
from restante.inbox.read import expiry_reason, status_gate
from restante.inbox.read_marks import read_times
from restante.lifecycle import STATUS_OF, Gate
from restante.permissions.principal import Principal
from restante.permissions.scopes import TenantScope, Verb
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.inbox import (
    agent_inbox,
    archived_event,
    event_correlation,
    inbox,
    scheduled_event,
)

# MERGED restante/inbox/receipt_list
# Which events a list of receipts names: by correlation or recipient, past those of others.

EXAMINED_AT_ONCE = 500


@dataclass(frozen=True, slots=True)
class Entry:
    """An event of a list, and its place: a sequence number, or an event id as hex without one."""

    place: int | str
    event_id: bytes


Entries = Callable[[Any, int], list[Entry]]
"""(after this place, how many at most) → the next ones."""


def page_of(
    session: Session,
    producer: Principal,
    entries: Entries,
    *,
    verbs: tuple[Verb, ...],
    after: int | str | None,
    limit: int,
) -> tuple[list[Entry], int | str | None]:
    """Return the next `limit` events that the producer may see, and the position to continue from.

    The position is None on the last page. Events of other producers are skipped, and at most
    `PAGE_EXAMINED` events are examined.
    """
    found: list[Entry] = []
    examined, asked = 0, limit + 1
    while True:
        asked = min(asked, PAGE_EXAMINED - examined)
        looked_at = entries(after, asked)
        visible = _visible(session, producer, [entry.event_id for entry in looked_at], verbs)
        found += [entry for entry in looked_at if entry.event_id in visible]
        if len(found) > limit:
            return found[:limit], found[limit - 1].place
        if len(looked_at) < asked:
            return found, None
        examined, after, asked = examined + asked, looked_at[-1].place, EXAMINED_AT_ONCE
        if examined >= PAGE_EXAMINED:
            return found, after


def of_correlation(session: Session, tenant_id: bytes, correlation_id: str) -> Entries:
    """Of one correlation, by event id: in the order of their making."""

    def entries(after: Any, limit: int) -> list[Entry]:
        asked = (
            select(event_correlation.c.event_id)
            .where(
                event_correlation.c.tenant_id == tenant_id,
                event_correlation.c.correlation_hash == hash_key(correlation_id),
                event_correlation.c.event_id > bytes.fromhex(after or "00"),
            )
            .order_by(event_correlation.c.event_id)
            .limit(limit)
        )
        ids = session.connection().execute(asked).scalars()
        return [Entry(event_id.hex(), event_id) for event_id in ids]

    return entries


def of_recipient(session: Session, tenant_id: bytes, recipient_id: bytes | None) -> Entries:
    """Of one recipient: by sequence what has one, archived or not; then the rest by event id."""
    connection = session.connection()
    owner = connection.execute(
        select(inbox.c.tenant_id).where(inbox.c.recipient_id == recipient_id)
    ).scalar()

    def numbered(table: Any, after: int, limit: int) -> list[Entry]:
        asked = (
            select(table.c.sequence_number, table.c.event_id)
            .where(table.c.recipient_id == recipient_id, table.c.sequence_number > after)
            .order_by(table.c.sequence_number)
            .limit(limit)
        )
        return [Entry(row.sequence_number, row.event_id) for row in connection.execute(asked)]

    def unnumbered(table: Any, after: str, limit: int, *more: Any) -> list[Entry]:
        asked = (
            select(table.c.event_id)
            .where(
                table.c.recipient_id == recipient_id,
                table.c.event_id > bytes.fromhex(after),
                *more,
            )
            .order_by(table.c.event_id)
            .limit(limit)
        )
        return [Entry(id_.hex(), id_) for id_ in connection.execute(asked).scalars()]

    def entries(after: Any, limit: int) -> list[Entry]:
        if owner != tenant_id:
            return []
        told: list[Entry] = []
        if not isinstance(after, str):
            # what is archived between the two looks is found twice, never not at all
            parts = [numbered(table, after or 0, limit) for table in (agent_inbox, archived_event)]
            told = _merged(parts)[:limit]
            after = "00"
        if len(told) < limit:
            none = archived_event.c.sequence_number.is_(None)
            rest = [
                unnumbered(scheduled_event, after, limit),
                unnumbered(archived_event, after, limit, none),
            ]
            told += _merged(rest)[: limit - len(told)]
        return told

    return entries


def _merged(parts: list[list[Entry]]) -> list[Entry]:
    return list({e.event_id: e for e in heapq.merge(*parts, key=lambda e: e.place)}.values())


def _visible(
    session: Session, producer: Principal, ids: Sequence[bytes], verbs: tuple[Verb, ...]
) -> frozenset[bytes]:
    """Those of these events of its tenant that a principal may see receipts of."""
    if producer.has(TenantScope.EVENTS_READ):
        return frozenset(ids)
    covered = {project.id for verb in verbs for project in producer.covered(verb)}
    return frozenset(
        row.event_id
        for row in rows.envelopes(session, ids)
        if row.project_id in covered
        and orjson.loads(row.envelope)["producer"]["id"] == producer.public_id
    )


# MERGED restante/inbox/receipts

Receipt = dict[str, Any]

# Receipts are among what `read` covers; who may publish may follow what he published.
VERBS = (Verb.READ, Verb.PUBLISH)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceiptQuery:
    """One of the two names the list; `page_token` goes on with it."""

    correlation_id: str | None = None
    recipient_id: bytes | None = None
    limit: int = 10
    page_token: str | None = None


def receipt(session: Session, producer: Principal, event_id: bytes) -> Receipt:
    """The receipt of one own event (tenant:events:read: any of the tenant). Raises NotFound."""
    _require(producer)
    found = rows.by_event_id(session, event_id, without=("payload",))
    check_visible(session, producer, found, TenantScope.EVENTS_READ, verbs=VERBS)
    return _receipt(session, found, database_now(session))


def list_receipts(
    session: Session, producer: Principal, query: ReceiptQuery
) -> tuple[list[Receipt], str | None]:
    """Own events of a correlation or a recipient, oldest first → (receipts, next_page_token)."""
    _require(producer)
    name = query.correlation_id or (query.recipient_id or b"").hex()
    of = ("receipts", producer.public_id, name)
    entries = (
        of_correlation(session, producer.tenant_id, query.correlation_id)
        if query.correlation_id is not None
        else of_recipient(session, producer.tenant_id, query.recipient_id)
    )
    after = pagination.take(session, of, query.page_token)
    listed, place = page_of(session, producer, entries, verbs=VERBS, after=after, limit=query.limit)
    now = database_now(session)
    receipts: list[Receipt] = []
    size = 0
    for index, entry in enumerate(listed):
        try:
            found = rows.by_event_id(session, entry.event_id, without=("payload",))
            check_visible(session, producer, found, TenantScope.EVENTS_READ, verbs=VERBS)
        except NotFound:
            continue
        one = _receipt(session, found, now)
        size += len(orjson.dumps(one)) + 1
        if receipts and size > PAGE_BYTES - ITEM_OVERHEAD_BYTES:
            place = listed[index - 1].place
            break
        receipts.append(one)
    return receipts, None if place is None else pagination.give(session, of, place)


def _require(producer: Principal) -> None:
    if not producer.has(TenantScope.EVENTS_READ) and not any(map(producer.covered, VERBS)):
        raise InsufficientScope(f"agent:<project>:{Verb.READ}")


def _receipt(session: Session, found: rows.Located, now: datetime) -> Receipt:
    row = found.row
    envelope = orjson.loads(row.envelope)
    state = status_gate(row, found.state, now)
    result = getattr(row, "result", None)
    progress = getattr(row, "progress", None)
    read_at = _read_at(session, found)
    claimed_at = getattr(row, "first_claimed_at", None)
    finished_at = row.finished_at
    error = failures.last_error(session, found.event_id).error
    return {
        "event_id": encode_id(Prefix.EVENT, found.event_id),
        "recipient_id": encode_id(Prefix.AGENT, found.recipient_id),
        "sequence_number": found.sequence_number,
        "project": envelope["project"],
        "type": envelope["type"],
        "correlation_id": envelope["correlation_id"],
        "producer": envelope["producer"],
        "status": STATUS_OF[state],
        "stage": _stage(state, read_at, claimed_at),
        "attempts": getattr(row, "attempts", 0),
        "accepted_at": envelope["created_at"],
        "available_at": instant(row.available_at),
        "read_at": instant(read_at),
        "claimed_at": instant(claimed_at),
        "completed_at": instant(finished_at) if state is Gate.COMPLETED else None,
        "cancelled_at": instant(finished_at) if state is Gate.CANCELLED else None,
        "expired_at": instant(finished_at) if state is Gate.EXPIRED else None,
        "expiry_reason": expiry_reason(row, state),
        "quarantined_at": error["at"] if error and state is Gate.QUARANTINED else None,
        "result": None if result is None else orjson.Fragment(result),
        "progress": None if progress is None else orjson.Fragment(progress),
        "last_error": error,
    }


def _stage(state: Gate, read_at: datetime | None, claimed_at: datetime | None) -> str:
    """How far it has come: accepted, available, read, claimed, or how it ended."""
    if state is Gate.SCHEDULED:
        return "accepted"
    if state is Gate.CLAIMED or state >= Gate.QUARANTINED:
        return STATUS_OF[state]
    if claimed_at is not None:
        return "claimed"
    return "available" if read_at is None else "read"


def _read_at(session: Session, found: rows.Located) -> datetime | None:
    if found.table == "agent_inbox":
        return read_times(session, [found.row]).get(found.row.sequence_number)
    return getattr(found.row, "read_at", None)
