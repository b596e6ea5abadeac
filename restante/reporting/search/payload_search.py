"""Read and search the payloads of listed events. Both are audited and subject to redaction.

Payloads have no index. A search reads those of the events that match a filter, up to a limit, and
says how far it got. It matches the redacted payload, so it reveals nothing about a hidden value.
Payloads are redacted and matched between transactions, so a search holds no connection for long.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from sqlalchemy import Row, func, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.redaction import RedactedJson
from restante.accounts.tenants import load_redacted_paths
from restante.audit.entries import Action
from restante.ids import Prefix, encode_id
from restante.inbox.events.page_size import fit_page
from restante.inbox.events.rows import join_content, select_by_event_id
from restante.inbox.reading.event_filter import EventFilter
from restante.models.inbox import EventContent, InboxEvent, KeptPayload, ScheduledEvent
from restante.models.types import AnySelect
from restante.permissions.roles import Permission
from restante.reporting.events.event_detail import redact_payload
from restante.reporting.inboxes.inbox_events import ListedEvent
from restante.reporting.search import event_search
from restante.reporting.search.payload_query import PayloadQuery
from restante.storage import search_steps
from restante.storage.clock import database_now
from restante.storage.search_steps import Position, Progress, Scan, SearchPage, Step
from restante.storage.transaction import Database

MAX_EVENTS = 5_000
"""The number of events that one search examines."""
MAX_BYTES = 16 * 2**20
"""The work of one search, in bytes of plain text. See `PayloadQuery.cost`."""
MAX_SKIPPED_STEPS = 100
"""One search passes over this many steps in which no event matches the filter."""
BATCH_SIZE = 250


@dataclass(frozen=True, slots=True)
class PayloadResults:
    """The result of a payload search.

    Attributes:
        payloads: The redacted payloads of the page's events, by event id.
        without_payload: How many of the examined events no longer have a payload.
        is_redacted: Redaction rules apply to the member.
    """

    page: SearchPage[ListedEvent]
    payloads: dict[bytes, bytes]
    without_payload: int
    is_redacted: bool


def read_payloads(
    database: Database,
    admin: AdminCaller,
    page: SearchPage[ListedEvent],
    *,
    max_bytes: int,
) -> dict[bytes, bytes]:
    """Return the start of each redacted payload of a page by event id, and audit each read.

    `page` must come from `list_tenant_events` for the same administrator.
    """
    admin.require(Permission.EVENTS_READ)
    loaded = _iter_payloads(database, admin, [event.key for event in page.items])
    payloads = {key.id: payload.read(max_bytes)[:max_bytes] for key, payload in loaded if payload}
    database.run(lambda session: _audit_reads(session, admin, payloads))
    return payloads


def search_payloads(
    database: Database,
    admin: AdminCaller,
    filters: EventFilter,
    query: PayloadQuery,
    *,
    limit: int,
    token: str | None = None,
) -> PayloadResults:
    """Return up to `limit` events whose payload matches, in the order of the event list.

    The audit log gets an entry for the search and one for each payload that is returned. It does
    not get the text, which may be personal data, because the log cannot be erased.

    Raises:
        PageTokenInvalid: The token does not belong to this filter.
    """

    def find_events(session: Session) -> tuple[Scan, Step]:
        scan = event_search.build_scan(session, admin, filters)
        after = search_steps.decode_position(session, scan.list_key, token)
        return scan, search_steps.read_step(session, scan, after=after, limit=MAX_EVENTS)

    scan, found = database.run(find_events)
    # These steps read no payload, so nobody needs to ask for them.
    for _ in range(MAX_SKIPPED_STEPS):
        if found.matches or found.resume_after is None:
            break
        step = partial(
            search_steps.read_step, scan=scan, after=found.resume_after, limit=MAX_EVENTS
        )
        found = database.run(step)
    keys: list[Position] = []
    payloads: dict[bytes, bytes] = {}
    searched = without_payload = 0
    resume_after = found.resume_after
    for key, payload in _iter_payloads(database, admin, found.matches):
        searched += 1
        if payload is None:
            without_payload += 1
        elif visible := query.match(payload):
            keys.append(key)
            payloads[key.id] = visible
        if (len(keys) == limit or query.cost >= MAX_BYTES) and searched < len(found.matches):
            resume_after = key
            break

    def audit_and_list(session: Session) -> PayloadResults:
        target = filters.recipient_id and encode_id(Prefix.AGENT, filters.recipient_id)
        reason = f"Events searched: {searched:,}. Matches: {len(keys)}."
        admin.record(session, Action.PAYLOAD_SEARCH, target or None, reason=reason)
        _audit_reads(session, admin, payloads)
        page = SearchPage(
            event_search.load_events(session, filters, keys),
            search_steps.encode_position(session, scan.list_key, resume_after),
            Progress(searched=searched, searched_to=resume_after.at if resume_after else None),
        )
        is_redacted = bool(load_redacted_paths(session, admin))
        return PayloadResults(page, payloads, without_payload, is_redacted)

    return database.run(audit_and_list)


def _iter_payloads(
    database: Database, admin: AdminCaller, keys: Sequence[Position]
) -> Iterator[tuple[Position, RedactedJson | None]]:
    """Yield each key with its payload, or with None if the event no longer has one."""
    while keys:
        batch = database.run(partial(_load_batch, admin, keys[:BATCH_SIZE]))
        yield from batch
        keys = keys[len(batch) :]


def _load_batch(
    admin: AdminCaller, keys: Sequence[Position], session: Session
) -> list[tuple[Position, RedactedJson | None]]:
    """Return the leading keys whose payloads fit into one page, with those payloads."""
    kept = select(KeptPayload.payload).where(
        KeptPayload.event_id == InboxEvent.event_id, KeptPayload.expires_at > database_now(session)
    )
    stored = func.coalesce(EventContent.payload, kept.scalar_subquery()).label("payload")
    sizes = _read_rows(
        session,
        keys,
        select_by_event_id(InboxEvent.event_id, InboxEvent.payload_bytes),
        select(ScheduledEvent.event_id, ScheduledEvent.payload_bytes),
    )
    keys = fit_page(keys, lambda key: sizes[key.id].payload_bytes if key.id in sizes else 0)
    contents = _read_rows(
        session,
        keys,
        join_content(select_by_event_id(InboxEvent.event_id, EventContent.envelope, stored)),
        select(ScheduledEvent.event_id, ScheduledEvent.envelope, ScheduledEvent.payload),
    )
    rules = load_redacted_paths(session, admin)
    payloads = {
        event_id: redact_payload(row.payload, row.envelope, rules)
        for event_id, row in contents.items()
        if row.payload not in (None, b"null")  # Erasing a scheduled event leaves a JSON null.
    }
    return [(key, payloads.get(key.id)) for key in keys]


def _read_rows(
    session: Session, keys: Sequence[Position], *queries: AnySelect
) -> dict[bytes, Row[Any]]:
    """Return each event's row from the first query that has it."""
    rows: dict[bytes, Row[Any]] = {}
    for query in queries:
        if missing := [key.id for key in keys if key.id not in rows]:
            found = session.execute(query.where(query.selected_columns.event_id.in_(missing)))
            rows |= {row.event_id: row for row in found}
    return rows


def _audit_reads(session: Session, admin: AdminCaller, payloads: dict[bytes, bytes]) -> None:
    for event_id in payloads:
        target = encode_id(Prefix.EVENT, event_id)
        admin.record(session, Action.PAYLOAD_READ, target)
