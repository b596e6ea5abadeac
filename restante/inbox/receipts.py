"""Receipts: what became of what a producer published."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy.orm import Session

from restante.context import PAGE_BYTES
from restante.errors import InsufficientScope, NotFound
from restante.identity.principal import Principal
from restante.identity.scopes import TenantScope, Verb
from restante.inbox import failures, locate
from restante.inbox.browse import expiry_reason, status_gate
from restante.inbox.cancel import check_visible
from restante.inbox.envelope import instant
from restante.inbox.lifecycle import STATUS_OF, Gate
from restante.inbox.page_size import ITEM_OVERHEAD_BYTES
from restante.inbox.read_marks import read_times
from restante.inbox.receipt_list import of_correlation, of_recipient, page_of
from restante.storage import page_token
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id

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
    found = locate.by_event_id(session, event_id, without=("payload",))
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
    after = page_token.take(session, of, query.page_token)
    listed, place = page_of(session, producer, entries, verbs=VERBS, after=after, limit=query.limit)
    now = database_now(session)
    receipts: list[Receipt] = []
    size = 0
    for index, entry in enumerate(listed):
        try:
            found = locate.by_event_id(session, entry.event_id, without=("payload",))
            check_visible(session, producer, found, TenantScope.EVENTS_READ, verbs=VERBS)
        except NotFound:
            continue
        one = _receipt(session, found, now)
        size += len(orjson.dumps(one)) + 1
        if receipts and size > PAGE_BYTES - ITEM_OVERHEAD_BYTES:
            place = listed[index - 1].place
            break
        receipts.append(one)
    return receipts, None if place is None else page_token.give(session, of, place)


def _require(producer: Principal) -> None:
    if not producer.has(TenantScope.EVENTS_READ) and not any(map(producer.covered, VERBS)):
        raise InsufficientScope(f"agent:<project>:{Verb.READ}")


def _receipt(session: Session, found: locate.Located, now: datetime) -> Receipt:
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


def _read_at(session: Session, found: locate.Located) -> datetime | None:
    if found.table == "agent_inbox":
        return read_times(session, [found.row]).get(found.row.sequence_number)
    return getattr(found.row, "read_at", None)
