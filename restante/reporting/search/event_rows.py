"""Turn the tenant's event list into flat rows, for `restante event list` and the CSV export.

Each page is one short transaction. A caller that follows the tokens needs constant memory.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any

import orjson
from sqlalchemy import LargeBinary, func
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.names import display_names
from restante.accounts.tenants import load_redacted_paths
from restante.inbox.events.failures import load_last_failures
from restante.inbox.events.rows import join_content, select_by_event_id
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import Status
from restante.models.inbox import EventContent, InboxEvent
from restante.reporting.events.event_labels import EventLabel, load_labels
from restante.reporting.inboxes.inbox_events import ListedEvent
from restante.reporting.search.event_search import list_tenant_events
from restante.storage.clock import format_timestamp
from restante.storage.pagination import Page

PAGE_SIZE = 200
MAX_RESULT_BYTES = 32_000
"""Excel allows 32,767 characters in a cell."""
RUN_COLUMNS = ("cost_usd", "input_tokens", "output_tokens", "turns")
COLUMNS = (
    *("event_id", "title", "type", "project", "recipient", "sender", "status", "ordering_key"),
    *("correlation_id", "created_at", "available_at", "finished_at", "waited_seconds"),
    *("ran_seconds", "attempts", "error_code", "error_message", *RUN_COLUMNS),
)
"""The keys of a row, in order. The attempts and the error also cover what a later step forgave."""


def list_event_rows(
    session: Session,
    admin: AdminCaller,
    filters: EventFilter,
    *,
    token: str | None,
    limit: int | None = None,
    with_results: bool = False,
) -> Page[dict[str, Any]]:
    """Return the next rows, up to `PAGE_SIZE`. Even an empty page can have a next token.

    `with_results` adds the start of each `result` as text. The caller then audits the read. Any
    redaction rule withholds the titles and results.
    """
    size = min(limit or PAGE_SIZE, PAGE_SIZE)
    page = list_tenant_events(session, admin, filters, limit=size, token=token)
    events = page.items
    labels = load_labels(session, admin, [event.event_id for event in events])
    names = display_names(session, admin.tenant_id, list({event.recipient_id for event in events}))
    failures = load_last_failures(session, [event.key.id for event in events]) if events else {}
    errors = {event_id: failure.error for event_id, failure in failures.items()}
    rows = [
        _build_row(event, labels[event.event_id], errors.get(event.key.id) or {}, names)
        for event in events
    ]
    if with_results:
        results = {} if load_redacted_paths(session, admin) else _load_results(session, events)
        for event, row in zip(events, rows, strict=True):
            row["result"] = results.get(event.key.id)
    return Page(rows, page.next_token)


def _build_row(
    event: ListedEvent, label: EventLabel, error: Mapping[str, Any], names: Mapping[str, str]
) -> dict[str, Any]:
    run, timing = label.run.report if label.run else {}, event.timing
    return {
        "event_id": event.event_id,
        "title": label.title,
        "type": event.type,
        "project": event.project,
        "recipient": names.get(event.recipient_id, event.recipient_id),
        "sender": event.sender,
        "status": event.status,
        "ordering_key": event.ordering_key,
        "correlation_id": event.correlation_id,
        "created_at": event.created_at,
        "available_at": format_timestamp(event.available_at),
        "finished_at": format_timestamp(event.finished_at),
        "waited_seconds": _to_seconds(timing.waited if timing else None),
        "ran_seconds": _to_seconds(timing.ran if timing else None),
        "attempts": event.attempts + event.forgiven_attempts,
        "error_code": error.get("code"),
        "error_message": error.get("message"),
        **{name: run.get(name) for name in RUN_COLUMNS},
    }


def _to_seconds(duration: timedelta | None) -> float | None:
    return None if duration is None else round(duration.total_seconds(), 3)


def _load_results(session: Session, events: Sequence[ListedEvent]) -> dict[bytes, str]:
    """Read only the start of each result, because a page of whole ones could fill the memory."""
    start = func.substr(EventContent.result, 1, MAX_RESULT_BYTES + 1, type_=LargeBinary)
    query = join_content(select_by_event_id(InboxEvent.event_id, start))
    ids = [event.key.id for event in events if event.status is Status.COMPLETED]
    found = session.execute(query.where(InboxEvent.event_id.in_(ids))) if ids else ()
    return {event_id: _format_result(result) for event_id, result in found if result}


def _format_result(result: bytes) -> str:
    """Return the text of a JSON string, and any other value as JSON."""
    if len(result) > MAX_RESULT_BYTES:
        return result[:MAX_RESULT_BYTES].decode(errors="ignore").removeprefix('"') + "…"
    if result.startswith(b'"'):
        with suppress(orjson.JSONDecodeError):
            return str(orjson.loads(result))
    return result.decode(errors="replace")
