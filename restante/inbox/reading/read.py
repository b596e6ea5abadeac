"""Read a page of events after a cursor, or one event in detail.

Reading claims nothing. It runs the inbox's due timers first, so that the statuses are current.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.context import PAGE_BYTES, PAGE_EXAMINED
from restante.errors import NotFound
from restante.inbox.events import failures, lookup, rows, timeline
from restante.inbox.events.answered_by import load_answered_by
from restante.inbox.events.envelope import build_event_fields, serialize_event
from restante.inbox.events.json_text import embed_json
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload, StoredRow
from restante.inbox.reading.summary import check_cursor, next_poll_ms, refresh_summary
from restante.lifecycle import FINAL_STATES, EventRow, State, effective_state
from restante.models.inbox import EventContent, Inbox, InboxEvent
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now, format_timestamp
from restante.storage.transaction import RetryTransaction

SCAN_BATCH_SIZE = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadRequest:
    """The parameters for reading a page.

    Attributes:
        projects: The requested projects, already checked against the agent's scopes.
        after_cursor: Read the events after this sequence number. None starts at the oldest cursor.
        open_only: Leave out completed, cancelled and expired events.
    """

    projects: tuple[CachedProject, ...]
    after_cursor: int | None = None
    limit: int = 10
    open_only: bool = False
    epoch: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadResult:
    """A page of an inbox.

    Attributes:
        events: The events, each serialised as a JSON object.
        next_cursor: The last sequence number examined. It can advance even if there are no events.
    """

    events: list[bytes]
    next_cursor: int
    has_more: bool
    claimable: int
    epoch: str
    next_poll_ms: int


def read_page(session: Session, agent: Principal, request: ReadRequest) -> ReadResult:
    """Return the events after a cursor, in sequence order.

    Retention raises the oldest cursor before it removes rows. The cursor is therefore checked again
    after the rows are read, so that a gap cannot go unnoticed.

    Raises:
        CursorGone: The cursor or the epoch is no longer valid.
    """
    summary = refresh_summary(session, agent, request.projects)
    check_cursor(session, agent.id, summary, request.after_cursor, request.epoch)
    after = summary.oldest_cursor if request.after_cursor is None else request.after_cursor
    page_rows, cursor, has_more = _scan_page(session, agent.id, request, after, summary.now)
    events = _serialize_page(session, agent.id, page_rows, summary.now)
    bounds = session.execute(_CURSOR_BOUNDS, {"recipient": agent.id}).one()
    if request.after_cursor is None and bounds.oldest_cursor > after:
        raise RetryTransaction  # The reader sent no cursor, so start at the new oldest one.
    check_cursor(session, agent.id, bounds, after, request.epoch)
    claimable = 0 if summary.paused else summary.claimable()
    return ReadResult(
        events=events,
        next_cursor=cursor,
        has_more=has_more,
        claimable=claimable,
        epoch=summary.epoch.hex(),
        next_poll_ms=next_poll_ms(
            session, agent.id, summary, has_events=bool(events or has_more or claimable)
        ),
    )


def read_event(session: Session, agent: Principal, event_id: bytes) -> bytes:
    """Return one event as JSON, even if it is scheduled or archived. Raises NotFound."""
    projects = {p.id for p in agent.require_any(ScopeAction.READ)}
    refresh_summary(session, agent, agent.allowed_projects(ScopeAction.READ))
    event = lookup.get_event(session, event_id, RowWithPayload)
    if event.recipient_id != agent.id or event.project_id not in projects:
        raise NotFound
    return serialize_event_detail(session, event, database_now(session))


def serialize_event_detail(
    session: Session, event: LocatedEvent[RowWithPayload], now: datetime
) -> bytes:
    """Serialise an event as JSON, with its result, progress, last error and timeline."""
    state = effective_state(event.row, now)
    payload = event.row.payload if state not in (State.COMPLETED, State.QUARANTINED) else None
    result = event.row.result
    progress = event.row.progress
    failure = failures.load_last_failure(session, event.event_id)
    details = {
        "result": embed_json(result),
        "answered_by": None if result is None else load_answered_by(session, event.event_id),
        "progress": embed_json(progress),
        "last_error": failure.error,
        "failure_signature": failure.signature,
        "superseded_by": failure.superseded_by,
        "timeline": _timeline(session, event, state),
    }
    return serialize_event(
        build_event_fields(event.row, event.row.envelope, state) | details, payload
    )


def expiry_reason(row: StoredRow, state: State) -> str | None:
    """Return why an event expired, `retention` or `expires_at`, or None if it did not."""
    return (row.reason or "expires_at") if state is State.EXPIRED else None


def _timeline(
    session: Session, event: LocatedEvent[StoredRow], state: State
) -> list[dict[str, Any]]:
    """Return the stored timeline with an entry for the expiry, which only the row records."""
    row, entries = event.row, timeline.load_timeline(session, event.event_id)
    if state is not State.EXPIRED:
        return entries
    expiry = {
        "at": format_timestamp(row.finished_at or row.expires_at),
        "kind": timeline.TimelineKind.EXPIRED,
        "generation": row.claim_generation,
        "consumer": None,
        "reason": expiry_reason(row, state),
    }
    return sorted(
        [*entries, expiry], key=lambda entry: entry["kind"] == timeline.TimelineKind.REPUBLISHED
    )


def _scan_page(
    session: Session, recipient_id: bytes, request: ReadRequest, after: int, now: datetime
) -> tuple[list[EventRow], int, bool]:
    """Scan the inbox. Return the page's rows, the next cursor and whether there may be more."""
    projects = {p.id for p in request.projects}
    page_rows: list[EventRow] = []
    cursor, examined, size = after, 0, 0
    while True:
        chunk = min(SCAN_BATCH_SIZE, PAGE_EXAMINED - examined, request.limit - len(page_rows) + 1)
        rows = session.execute(
            _SCAN, {"recipient": recipient_id, "after": cursor, "chunk": chunk}
        ).all()
        for row in rows:
            matches = row.project_id in projects and not (
                request.open_only and effective_state(row, now) in FINAL_STATES
            )
            if matches:
                size += 0 if row.state in _WITHOUT_PAYLOAD else row.payload_bytes
                if len(page_rows) == request.limit or (page_rows and size > PAGE_BYTES):
                    return page_rows, cursor, True
                page_rows.append(EventRow(*row))
            cursor = row.sequence_number
        examined += len(rows)
        if len(rows) < chunk:
            return page_rows, cursor, False
        if examined >= PAGE_EXAMINED:
            return page_rows, cursor, True


def _serialize_page(
    session: Session, recipient_id: bytes, rows: Sequence[EventRow], now: datetime
) -> list[bytes]:
    if not rows:
        return []
    numbers = [row.sequence_number for row in rows]
    contents = {
        content.sequence_number: content
        for content in session.execute(_CONTENT, {"recipient": recipient_id, "numbers": numbers})
    }
    events = []
    for row in rows:
        content = contents.get(row.sequence_number)
        if content is None:
            continue  # It was just archived. The caller's cursor check detects that.
        state = effective_state(row, now)
        payload = None if state in _WITHOUT_PAYLOAD else content.payload
        events.append(serialize_event(build_event_fields(row, content.envelope, state), payload))
    return events


_WITHOUT_PAYLOAD = (State.COMPLETED, State.QUARANTINED)
_SCAN = (
    select(*rows.columns_of(EventRow, InboxEvent.__table__))
    .where(
        InboxEvent.recipient_id == bindparam("recipient"),
        InboxEvent.sequence_number > bindparam("after"),
    )
    .order_by(InboxEvent.sequence_number)
    .limit(bindparam("chunk"))
)
_CONTENT = select(EventContent.sequence_number, EventContent.envelope, EventContent.payload).where(
    *rows.is_listed(EventContent.__table__)
)
_CURSOR_BOUNDS = select(Inbox.epoch, Inbox.head, Inbox.oldest_cursor).filter_by(
    recipient_id=bindparam("recipient")
)
