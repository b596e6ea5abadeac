"""Receipts, which show a producer what happened to the events that it published.

A producer can fetch one receipt, or list receipts by correlation id or by recipient. Lists skip the
events of other producers, unless the caller has the scope `tenant:events:read`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple

import orjson
from sqlalchemy import ColumnElement, Table, and_, bindparam, exists, select
from sqlalchemy.orm import Session

from restante.context import PAGE_BYTES, PAGE_EXAMINED
from restante.errors import NotFound
from restante.ids import Prefix, encode_id
from restante.inbox.events import failures, lapses, lookup, rows, timeline
from restante.inbox.events.answered_by import load_answered_by
from restante.inbox.events.json_text import embed_json
from restante.inbox.events.lookup import LocatedEvent, RowWithResult
from restante.inbox.events.page_size import ITEM_OVERHEAD_BYTES
from restante.inbox.events.publication import hash_key
from restante.inbox.reading.read import expiry_reason
from restante.inbox.state import awaited_events
from restante.inbox.state.awaited_events import NoOutcome
from restante.inbox.state.cancel import check_producer, check_visible
from restante.lifecycle import STATUS_BY_STATE, State, effective_state
from restante.models.inbox import (
    ArchivedEvent,
    EventCorrelation,
    EventFailure,
    Inbox,
    InboxEvent,
    ScheduledEvent,
)
from restante.models.questions import Answer
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.storage import pagination
from restante.storage.clock import clock_offset, database_now, format_timestamp, utc_now
from restante.storage.pagination import Page

SCAN_BATCH_SIZE = 500
"""Events fetched per query after the first, while a page is not full."""


Receipt = dict[str, Any]
Position = int | str

# The `read` scope covers receipts. So does `publish`, so that a producer can follow its own events.
RECEIPT_ACTIONS = (ScopeAction.READ, ScopeAction.PUBLISH)


class ReceiptListEntry(NamedTuple):
    """An event in a list. Its position is its sequence number, or else its id in hex."""

    position: Position
    event_id: bytes


EntrySource = Callable[[Any, int], list[ReceiptListEntry]]
"""A function that takes a position and a limit, and returns the entries after that position."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceiptQuery:
    """A request for a page of receipts. Set either `correlation_id` or `recipient_id`."""

    correlation_id: str | None = None
    recipient_id: bytes | None = None
    limit: int = 10
    page_token: str | None = None


@dataclass(slots=True, eq=False)
class _InboxReceiptRow(RowWithResult):
    """An event in an inbox, with values that save its receipt three more statements."""

    has_failed: bool
    has_answer: bool
    now: datetime


def get_receipt(session: Session, producer: Principal, event_id: bytes) -> Receipt:
    """Return the receipt of an event that the producer published.

    With the scope `tenant:events:read`, any event of the tenant is allowed.

    Raises:
        InsufficientScope: The producer may neither read nor publish.
        NotFound: The event does not exist, or the producer may not see it.
    """
    _require_scope(producer)
    return _build_receipt(session, *_get_visible(session, producer, event_id))


def get_receipt_with_cause(session: Session, producer: Principal, event_id: bytes) -> Receipt:
    """Return the receipt like `get_receipt`, and add the event's `causation_id`."""
    _require_scope(producer)
    event, now = _get_visible(session, producer, event_id)
    cause = orjson.loads(event.row.envelope)["causation_id"]
    return _build_receipt(session, event, now) | {"causation_id": cause}


def watch_receipt(session: Session, producer: Principal, event_id: bytes) -> Receipt | NoOutcome:
    """Return the receipt like `get_receipt` if the event is final, or quarantined for good.

    Otherwise, arrange that its end sends a notification with the event's id and `OUTCOME`.
    Subscribe to that before the call, and commit before waiting.
    """
    _require_scope(producer)
    event, now = _get_visible(session, producer, event_id)
    while event.state < State.QUARANTINED or _is_resumable(session, event):
        if recheck := awaited_events.run_timer_if_due(session, event, now):
            return recheck
        if awaited_events.is_awaited(event):
            return awaited_events.recheck_at_timer(event, now)
        awaited_events.mark_awaited(session, event)
        event, now = _get_visible(session, producer, event_id)
    return _build_receipt(session, event, now)


def _get_visible(
    session: Session, producer: Principal, event_id: bytes
) -> tuple[LocatedEvent[RowWithResult], datetime]:
    """Return an event and the database's time, with one statement if the event is in an inbox."""
    row = session.execute(_IN_INBOX, {"event": event_id, "tenant": producer.tenant_id}).first()
    if row is None:
        event = lookup.get_event(session, event_id, RowWithResult)
        check_visible(session, producer, event, TenantScope.EVENTS_READ, actions=RECEIPT_ACTIONS)
        return event, database_now(session)
    found = LocatedEvent("agent_inbox", _InboxReceiptRow(*row))
    check_producer(producer, found, TenantScope.EVENTS_READ, RECEIPT_ACTIONS)
    return found, found.row.now + clock_offset(session)


def list_receipts(session: Session, producer: Principal, query: ReceiptQuery) -> Page[Receipt]:
    """Return one page of receipts, oldest first."""
    _require_scope(producer)
    name = query.correlation_id or (query.recipient_id or b"").hex()
    list_key = ("receipts", producer.public_id, name)
    source = (
        _correlation_source(session, producer.tenant_id, query.correlation_id)
        if query.correlation_id is not None
        else _recipient_source(session, producer.tenant_id, query.recipient_id)
    )
    after = pagination.decode(session, list_key, query.page_token)
    page, position = _scan_page(session, producer, source, after, query.limit)
    receipts: list[Receipt] = []
    size = 0
    for index, entry in enumerate(page):
        try:
            item = get_receipt(session, producer, entry.event_id)
        except NotFound:
            continue
        size += len(orjson.dumps(item)) + 1
        if receipts and size > PAGE_BYTES - ITEM_OVERHEAD_BYTES:
            position = page[index - 1].position
            break
        receipts.append(item)
    next_token = None if position is None else pagination.encode(session, list_key, position)
    return Page(receipts, next_token)


def _scan_page(
    session: Session, producer: Principal, source: EntrySource, after: Position | None, limit: int
) -> tuple[list[ReceiptListEntry], Position | None]:
    """Return the next `limit` events that the producer may see, and the position to continue from.

    The position is None on the last page. Events of other producers are skipped, and at most
    `PAGE_EXAMINED` events are examined.
    """
    found: list[ReceiptListEntry] = []
    examined, batch_size = 0, limit + 1
    while True:
        batch_size = min(batch_size, PAGE_EXAMINED - examined)
        batch = source(after, batch_size)
        visible = _filter_visible(session, producer, [entry.event_id for entry in batch])
        found += [entry for entry in batch if entry.event_id in visible]
        if len(found) > limit:
            return found[:limit], found[limit - 1].position
        if len(batch) < batch_size:
            return found, None
        examined, after, batch_size = examined + batch_size, batch[-1].position, SCAN_BATCH_SIZE
        if examined >= PAGE_EXAMINED:
            return found, after


def _correlation_source(session: Session, tenant_id: bytes, correlation_id: str) -> EntrySource:
    """Return a source of the events with this correlation id, in order of creation."""
    condition = and_(
        EventCorrelation.tenant_id == tenant_id,
        EventCorrelation.correlation_hash == hash_key(correlation_id),
        EventCorrelation.root_id.is_(None),
    )
    return partial(_list_by_id, session, EventCorrelation.__table__, condition)


def _recipient_source(session: Session, tenant_id: bytes, agent_id: bytes | None) -> EntrySource:
    """Return a source of one recipient's events, including archived ones.

    Events with a sequence number come first, in that order. The others follow in order of their
    ids. The archive is read last, so an event that moves there meanwhile is not missed.
    """
    owner = select(Inbox.tenant_id).filter_by(recipient_id=agent_id)
    if session.scalar(owner) != tenant_id:
        return lambda _after, _limit: []
    scheduled = ScheduledEvent.recipient_id == agent_id
    unnumbered = and_(
        ArchivedEvent.recipient_id == agent_id, ArchivedEvent.sequence_number.is_(None)
    )

    def list_entries(after: Any, limit: int) -> list[ReceiptListEntry]:
        entries = []
        if not isinstance(after, str):
            live = _list_by_number(session, InboxEvent.__table__, agent_id, after or 0, limit)
            archived = _list_by_number(
                session, ArchivedEvent.__table__, agent_id, after or 0, limit
            )
            entries, after = sorted({*live, *archived}), None
        if len(entries) < limit:
            live = _list_by_id(session, ScheduledEvent.__table__, scheduled, after, limit)
            archived = _list_by_id(session, ArchivedEvent.__table__, unnumbered, after, limit)
            entries += sorted({*live, *archived})
        return entries[:limit]

    return list_entries


def _list_by_number(
    session: Session, table: Table, agent_id: bytes | None, after: int, limit: int
) -> list[ReceiptListEntry]:
    number = table.c.sequence_number
    query = select(number, table.c.event_id).where(table.c.recipient_id == agent_id, number > after)
    found = session.execute(query.order_by(number).limit(limit))
    return [ReceiptListEntry(row.sequence_number, row.event_id) for row in found]


def _list_by_id(
    session: Session, table: Table, condition: ColumnElement[bool], after: str | None, limit: int
) -> list[ReceiptListEntry]:
    event_id = table.c.event_id
    query = select(event_id).where(condition, event_id > bytes.fromhex(after or "00"))
    found = session.execute(query.order_by(event_id).limit(limit))
    return [ReceiptListEntry(row.event_id.hex(), row.event_id) for row in found]


def _filter_visible(
    session: Session, producer: Principal, ids: Sequence[bytes]
) -> frozenset[bytes]:
    """Return the ids, among these events of its tenant, whose receipts a producer may see."""
    if producer.has(TenantScope.EVENTS_READ):
        return frozenset(ids)
    covered = {each.id for action in RECEIPT_ACTIONS for each in producer.allowed_projects(action)}
    return frozenset(
        row.event_id
        for row in lookup.iter_envelopes(session, ids)
        if row.project_id in covered
        and orjson.loads(row.envelope)["producer"]["id"] == producer.public_id
    )


def _require_scope(producer: Principal) -> None:
    if not producer.has(TenantScope.EVENTS_READ) and not any(
        map(producer.allowed_projects, RECEIPT_ACTIONS)
    ):
        raise producer.build_action_error(ScopeAction.READ, TenantScope.EVENTS_READ)


def _build_receipt(session: Session, event: LocatedEvent[RowWithResult], now: datetime) -> Receipt:
    row = event.row
    envelope = orjson.loads(row.envelope)
    state = effective_state(row, now)
    result = row.result
    progress = row.progress
    claimed_at = row.first_claimed_at
    finished_at = row.finished_at
    may_have_failed, may_have_answer = True, result is not None
    if isinstance(row, _InboxReceiptRow):
        may_have_failed, may_have_answer = row.has_failed, may_have_answer and row.has_answer
    error = failures.load_last_failure(session, event.event_id).error if may_have_failed else None
    return {
        "event_id": encode_id(Prefix.EVENT, event.event_id),
        "recipient_id": encode_id(Prefix.AGENT, event.recipient_id),
        "sequence_number": event.sequence_number,
        "project": envelope["project"],
        "type": envelope["type"],
        "correlation_id": envelope["correlation_id"],
        "hops": envelope["hops"],
        "producer": envelope["producer"],
        "status": STATUS_BY_STATE[state],
        "stage": _stage(state, claimed_at),
        "attempts": row.attempts,
        "accepted_at": envelope["created_at"],
        "available_at": format_timestamp(row.available_at),
        "claimed_at": format_timestamp(claimed_at),
        "completed_at": format_timestamp(finished_at) if state is State.COMPLETED else None,
        "cancelled_at": format_timestamp(finished_at) if state is State.CANCELLED else None,
        "cancel_reason": (
            timeline.load_cancel_reason(session, event.event_id)
            if state is State.CANCELLED
            else None
        ),
        "expired_at": format_timestamp(finished_at) if state is State.EXPIRED else None,
        "expiry_reason": expiry_reason(row, state),
        "quarantined_at": error["at"] if error and state is State.QUARANTINED else None,
        **({"resumable": True} if _is_resumable(session, event) else {}),
        "result": embed_json(result),
        "answered_by": load_answered_by(session, event.event_id) if may_have_answer else None,
        "progress": embed_json(progress),
        "last_error": error,
    }


def _is_resumable(session: Session, event: LocatedEvent[RowWithResult]) -> bool:
    return event.state is State.QUARANTINED and lapses.is_unreported(session, event.event_id)


def _stage(state: State, claimed_at: datetime | None) -> str:
    """Return the event's progress: accepted, available, claimed or its end status."""
    if state is State.SCHEDULED:
        return "accepted"
    if state is State.CLAIMED or state >= State.QUARANTINED:
        return STATUS_BY_STATE[state]
    return "available" if claimed_at is None else "claimed"


_COLUMNS = lookup.stored_columns(
    _InboxReceiptRow,
    *rows.INBOX_TABLES,
    has_failed=exists().where(EventFailure.event_id == InboxEvent.event_id),
    has_answer=exists().where(Answer.event_id == InboxEvent.event_id),
    now=utc_now(),
)
_IN_INBOX = (
    rows.join_content(rows.select_by_event_id(*_COLUMNS))
    .join(Inbox, Inbox.recipient_id == InboxEvent.recipient_id)
    .where(InboxEvent.event_id == bindparam("event"), Inbox.tenant_id == bindparam("tenant"))
)
