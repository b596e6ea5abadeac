"""Read and search the payloads of listed events. Both are audited and subject to redaction.

Payloads have no index. A search reads those of the events that match a filter, up to a limit, and
says how far it got. It matches the redacted payload, so it reveals nothing about a hidden value.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from restante.accounts.operators import Administrator
from restante.accounts.redaction import redact
from restante.accounts.tenants import load_redacted_paths
from restante.audit.chain import record
from restante.audit.entries import Action, AuditEntry
from restante.cooperation import cooperative
from restante.inbox.rows import join_content, select_by_event_id
from restante.lifecycle import Status
from restante.permissions.roles import Permission
from restante.reporting.event_detail import extend_rules
from restante.reporting.event_filter import EventFilter, EventKey
from restante.reporting.event_search import (
    EventPage,
    decode_position,
    encode_position,
    find_matches,
    load_events,
)
from restante.reporting.payload_query import PayloadQuery
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.inbox import agent_inbox, event_content, kept_payload, scheduled_event

MAX_EVENTS = 5_000
"""The number of events that one search examines."""
MAX_BYTES = 16 * 2**20
"""The amount of payload that one search reads."""
REDACTION_COST = 8
"""How many times a byte counts if it must be redacted, which is slow."""
BATCH_SIZE = 250
BATCH_BYTES = 2**20


@dataclass(frozen=True, slots=True)
class PayloadResults:
    """The result of a payload search.

    Attributes:
        payloads: The redacted payloads of the page's events, by event id.
        searched: The number of events that were examined.
        without_payload: How many of them no longer have a payload.
        is_redacted: Redaction rules apply to the operator.
    """

    page: EventPage
    payloads: dict[bytes, bytes]
    searched: int
    without_payload: int
    is_redacted: bool


def read_payloads(
    session: Session, administrator: Administrator, filters: EventFilter, page: EventPage
) -> dict[bytes, bytes]:
    """Return the redacted payloads of a page's events by event id, and audit each read.

    `page` must come from `list_tenant_events` for the same administrator and filter.
    """
    administrator.require(Permission.EVENTS_READ)
    rules = load_redacted_paths(session, administrator)
    loaded = _iter_payloads(session, filters, [event.key for event in page.events], rules)
    payloads = {key.event_id: payload for key, payload, _ in loaded if payload is not None}
    _audit_reads(session, administrator, payloads)
    return payloads


def search_payloads(
    session: Session,
    administrator: Administrator,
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
    after = decode_position(session, administrator, filters, token)
    found = find_matches(session, administrator, filters, limit=MAX_EVENTS, after=after)
    rules = load_redacted_paths(session, administrator)
    budget = MAX_BYTES // (REDACTION_COST if rules else 1)
    keys: list[EventKey] = []
    payloads: dict[bytes, bytes] = {}
    searched = without_payload = 0
    resume_after = found.resume_after
    for key, payload, size in _iter_payloads(session, filters, found.keys, rules):
        searched, budget = searched + 1, budget - size
        if payload is None:
            without_payload += 1
        elif query.matches(payload):
            keys.append(key)
            payloads[key.event_id] = payload
        if (len(keys) == limit or budget <= 0) and searched < len(found.keys):
            resume_after = key
            break
    target = filters.recipient_id and encode_id(Prefix.AGENT, filters.recipient_id)
    reason = f"Events searched: {searched:,}. Matches: {len(keys)}."
    tenant_id, by = administrator.tenant_id, administrator.audit
    record(session, AuditEntry(tenant_id, by, Action.PAYLOAD_SEARCH, target or None, reason=reason))
    _audit_reads(session, administrator, payloads)
    page = EventPage(
        load_events(session, filters, keys),
        encode_position(session, administrator, filters, resume_after),
        None if resume_after is None else resume_after.available_at,
        found.omits_recent,
        found.may_lag,
    )
    return PayloadResults(page, payloads, searched, without_payload, bool(rules))


def _iter_payloads(
    session: Session, filters: EventFilter, keys: Sequence[EventKey], rules: tuple[str, ...]
) -> Iterator[tuple[EventKey, bytes | None, int]]:
    """Yield each key with its redacted payload or None, and the stored size in bytes."""
    if filters.status is Status.SCHEDULED:
        table = scheduled_event
        sizes = select(table.c.event_id, table.c.payload_bytes)
        contents = select(table.c.event_id, table.c.envelope, table.c.payload)
    else:
        table = agent_inbox
        sizes = select_by_event_id(table.c.event_id, table.c.payload_bytes)
        kept = select(kept_payload.c.payload).where(
            kept_payload.c.event_id == table.c.event_id,
            kept_payload.c.expires_at > database_now(session),
        )
        stored = func.coalesce(event_content.c.payload, kept.scalar_subquery()).label("payload")
        contents = join_content(
            select_by_event_id(table.c.event_id, event_content.c.envelope, stored)
        )
    connection = session.connection()
    for start in range(0, len(keys), BATCH_SIZE):
        chunk = keys[start : start + BATCH_SIZE]
        rows = connection.execute(sizes.where(table.c.event_id.in_([k.event_id for k in chunk])))
        for batch in _split_by_size(chunk, {row.event_id: row.payload_bytes for row in rows}):
            listed = table.c.event_id.in_([key.event_id for key in batch])
            found = {row.event_id: row for row in connection.execute(contents.where(listed))}
            for key in cooperative(batch):
                row = found.get(key.event_id)
                # Erasing a scheduled event leaves a JSON null.
                if row is None or row.payload in (None, b"null"):
                    yield key, None, 0
                else:
                    hidden = extend_rules(row.envelope, rules)
                    yield key, redact(row.payload, hidden), len(row.payload)


def _split_by_size(keys: Sequence[EventKey], sizes: dict[bytes, int]) -> Iterator[list[EventKey]]:
    batch, total = [], 0
    for key in keys:
        batch.append(key)
        total += sizes.get(key.event_id, 0)
        if total >= BATCH_BYTES:
            yield batch
            batch, total = [], 0
    if batch:
        yield batch


def _audit_reads(
    session: Session, administrator: Administrator, payloads: dict[bytes, bytes]
) -> None:
    tenant_id, by = administrator.tenant_id, administrator.audit
    for event_id in payloads:
        target = encode_id(Prefix.EVENT, event_id)
        record(session, AuditEntry(tenant_id, by, Action.PAYLOAD_READ, target))
