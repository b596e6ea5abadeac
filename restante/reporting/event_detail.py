"""One event as its tenant's operators see it; its payload apart, since that it was seen is audited."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy.orm import Session

from restante.accounts.operators import Administrator
from restante.accounts.redaction import redact
from restante.accounts.tenants import redacted_for
from restante.audit.chain import record
from restante.audit.entries import Action, Entry
from restante.context import context
from restante.errors import NotFound
from restante.inbox import failures, retention, rows
from restante.inbox.page_size import CONTENT
from restante.inbox.publishing.receipts import of_correlation
from restante.inbox.read import status_gate
from restante.lifecycle import STATUS_OF, Status
from restante.permissions.roles import Right
from restante.quarantine.amend import patched
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id

# MERGED restante/inbox/inspection


@dataclass(frozen=True, slots=True, kw_only=True)
class Brief:
    """An event in a list of others."""

    event_id: str
    recipient_id: str
    sequence_number: int | None
    status: Status
    type: str
    created_at: datetime
    causation_id: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspected(Brief):
    """All that is known of it. `timeline`, `last_error`: as JSON has them; instants are UTC.

    `payload_bytes` is None where the payload is dropped, since the event is completed. `assigned`: it
    belongs to an assignment.
    """

    envelope: Mapping[str, Any]
    attempts: int
    max_attempts: int
    generation: int
    consumer: str | None
    available_at: datetime
    not_before: datetime | None
    first_claimed_at: datetime | None
    claim_expires_at: datetime | None
    expires_at: datetime | None
    finished_at: datetime | None
    redriven: bool
    cancel_requested: bool
    archived: bool
    expired_by_retention: bool
    republished_as: str | None
    payload_bytes: int | None
    result_bytes: int | None
    progress_bytes: int | None
    last_error: Mapping[str, Any] | None
    failure_signature: str | None
    superseded_by: str | None
    assigned: bool
    timeline: list[dict[str, Any]]


def inspect(session: Session, administrator: Administrator, event_id: bytes | None) -> Inspected:
    """The tenant's event; NotFound, also for another tenant's."""
    administrator.require(Right.EVENTS_READ)
    found = rows.of_tenant(session, administrator.tenant_id, event_id)
    row = found.row
    failed = failures.last_error(session, found.event_id)
    brief = _brief(found, database_now(session))
    held = brief.status is Status.CLAIMED
    progress = getattr(row, "progress", None)
    copy = getattr(row, "republished_as", None)
    return Inspected(
        event_id=brief.event_id,
        recipient_id=brief.recipient_id,
        sequence_number=brief.sequence_number,
        status=brief.status,
        type=brief.type,
        created_at=brief.created_at,
        causation_id=brief.causation_id,
        envelope=orjson.loads(row.envelope),
        attempts=getattr(row, "attempts", 0),
        max_attempts=row.max_attempts,
        generation=getattr(row, "claim_generation", 0),
        consumer=getattr(row, "consumer", None) if held else None,
        available_at=row.available_at,
        not_before=getattr(row, "not_before", None),
        first_claimed_at=getattr(row, "first_claimed_at", None),
        claim_expires_at=getattr(row, "claim_expires_at", None) if held else None,
        expires_at=row.expires_at,
        finished_at=row.finished_at,
        redriven=bool(getattr(row, "redriven", False)),
        cancel_requested=bool(getattr(row, "cancel_requested", False)),
        archived=found.table == "archived_event",
        expired_by_retention=getattr(row, "reason", None) == retention.REASON,
        republished_as=None if copy is None else encode_id(Prefix.EVENT, copy),
        payload_bytes=None if row.payload is None else len(row.payload),
        result_bytes=None if (result := getattr(row, "result", None)) is None else len(result),
        progress_bytes=None if progress is None else len(progress),
        last_error=failed.error,
        failure_signature=failed.signature,
        superseded_by=failed.superseded_by,
        assigned=bool(getattr(row, "claim_only", False)),
        timeline=failures.timeline(session, found.event_id),
    )


@dataclass(frozen=True, slots=True)
class Content:
    """What an event says and what came of it, as JSON was received but for what is redacted.

    `payload` None: it is dropped, since the event is completed. `rules`: what the reader is not shown.
    """

    payload: bytes | None
    result: bytes | None
    progress: bytes | None
    rules: tuple[str, ...] = ()


def read_content(session: Session, administrator: Administrator, event_id: bytes | None) -> Content:
    """What the administrator may see of it, and an entry of the audit; no entry where there is nothing.

    Redaction rules describe payloads, so result and progress are withheld if any rule applies.
    Raises NotFound and what `Administrator.require` does.
    """
    administrator.require(Right.EVENTS_READ)
    found = rows.of_tenant(session, administrator.tenant_id, event_id)
    rules = redacted_for(session, administrator)
    payload: bytes | None = found.row.payload
    result: bytes | None = getattr(found.row, "result", None)
    progress: bytes | None = getattr(found.row, "progress", None)
    _note_reading(session, administrator, found, payload or result or progress)
    if rules:
        result = progress = None
    return Content(None if payload is None else redact(payload, rules), result, progress, rules)


def read_payload(
    session: Session, administrator: Administrator, event_id: bytes | None
) -> bytes | None:
    """The payload as it was received, and an entry of the audit; None: it is dropped, and no entry.

    Raises NotFound, RightMissing where something of it is kept from him, and what
    `Administrator.require` does.
    """
    administrator.require(Right.EVENTS_READ)
    found = rows.of_tenant(session, administrator.tenant_id, event_id)
    if redacted_for(session, administrator):
        administrator.require(Right.PAYLOADS_WHOLE)
    payload: bytes | None = found.row.payload
    _note_reading(session, administrator, found, payload)
    return payload


@dataclass(frozen=True, slots=True)
class Patched:
    """A payload as it is and as a patch would make it, but for what is redacted (`rules`)."""

    before: bytes
    after: bytes
    rules: tuple[str, ...]


def read_patched(
    session: Session, administrator: Administrator, event_id: bytes | None, patch: bytes
) -> Patched:
    """What a patch would make of it, as the administrator may see it, and an entry of the audit.

    Raises NotFound, NotPatched and what `Administrator.require` does.
    """
    administrator.require(Right.EVENTS_READ)
    found = rows.of_tenant(session, administrator.tenant_id, event_id)
    before: bytes = found.row.payload or b""
    after = patched(before, patch, most_bytes=context(session).limits.max_payload_bytes)
    rules = redacted_for(session, administrator)
    _note_reading(session, administrator, found, before)
    return Patched(redact(before, rules), redact(after, rules), rules)


def _note_reading(
    session: Session, administrator: Administrator, found: rows.Located, read: bytes | None
) -> None:
    if read is not None:
        target = encode_id(Prefix.EVENT, found.event_id)
        entry = Entry(administrator.tenant_id, administrator.by, Action.PAYLOAD_READ, target=target)
        record(session, entry)


def thread(
    session: Session, administrator: Administrator, correlation_id: str, *, limit: int
) -> tuple[list[Brief], bool]:
    """The tenant's events of one correlation in the order of their making → (events, are there more)."""
    administrator.require(Right.EVENTS_READ)
    now = database_now(session)
    entries = of_correlation(session, administrator.tenant_id, correlation_id)(None, limit + 1)
    events = []
    for entry in entries[:limit]:
        try:
            found = rows.of_tenant(
                session, administrator.tenant_id, entry.event_id, without=CONTENT
            )
        except NotFound:
            continue
        events.append(_brief(found, now))
    return events, len(entries) > limit


def _brief(found: rows.Located, now: datetime) -> Brief:
    envelope = orjson.loads(found.row.envelope)
    return Brief(
        event_id=encode_id(Prefix.EVENT, found.event_id),
        recipient_id=encode_id(Prefix.AGENT, found.recipient_id),
        sequence_number=found.sequence_number,
        status=STATUS_OF[status_gate(found.row, found.state, now)],
        type=envelope["type"],
        created_at=datetime.fromisoformat(envelope["created_at"].removesuffix("Z")),
        causation_id=envelope["causation_id"],
    )


# MERGED restante/inbox/thread
# The thread of an event: those of its correlation, each below the one that caused it.

DEEPEST = 6
"""So far is a chain of causes set in."""


@dataclass(frozen=True, slots=True)
class Threaded:
    """`depth`: how many of those listed lie between it and the first cause of it that is."""

    event: Brief
    depth: int

    @property
    def recipient_id(self) -> str:
        """In whose inbox it is."""
        return self.event.recipient_id


def thread_of(
    session: Session, administrator: Administrator, correlation_id: str, *, limit: int
) -> tuple[list[Threaded], bool]:
    """The events of one correlation → (events, are there more); causes before what they caused."""
    found, more = thread(session, administrator, correlation_id, limit=limit)
    here = {one.event_id for one in found}
    below: dict[str | None, list[Brief]] = {}
    for one in found:
        # one that names itself, or what is not listed, has no cause here
        cause = one.causation_id if one.causation_id in here - {one.event_id} else None
        below.setdefault(cause, []).append(one)
    told: list[Threaded] = []
    waiting = [(one, 0) for one in reversed(below.pop(None, []))]
    while waiting:
        one, depth = waiting.pop()
        told.append(Threaded(one, min(depth, DEEPEST)))
        waiting += [(child, depth + 1) for child in reversed(below.pop(one.event_id, []))]
    # what causes each other in a ring has no first
    told += [Threaded(one, 0) for rest in below.values() for one in rest]
    return told, more
