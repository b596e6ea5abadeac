"""Claim ids, which make a claim safe to retry, and the listing of live claims.

Repeating a claim id returns the events of the first claim and claims nothing new. An id that the
caller chose is recorded under a unique key, so only one of two concurrent requests claims.

If the caller sends no id, the server generates one that needs no record. It ends in a checksum,
which a caller's id will not match by chance. The checksum is sent only together with events, so it
shows that the id has been used.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import lru_cache
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, LargeBinary, bindparam, cast, delete, select
from sqlalchemy.orm import Session

from restante.ids import new_id
from restante.inbox.events import indexes
from restante.inbox.events.envelope import serialize_event, timestamp_json
from restante.inbox.events.page_size import fit_page, stored_size
from restante.lifecycle import LockedEvent, State
from restante.models.inbox import ClaimRecord, EventContent, InboxEvent, LeaseEntry
from restante.models.types import AnySelect
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ScopeAction
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.statements import BulkInsert, CompiledStatement

_GENERATED_PREFIX = "clm_"
_GENERATED_PATTERN = re.compile(_GENERATED_PREFIX + "[0-9a-f]{40}")
_CHECKSUM_LENGTH = 8

SAVED_COLUMNS = (EventContent.progress, EventContent.question, EventContent.answer)
"""The content that earlier claims have left for the next."""


class ClaimedContent(NamedTuple):
    """The content that a claim returns for an event."""

    recipient_id: bytes
    sequence_number: int
    envelope: bytes
    payload: bytes | None
    progress: bytes | None
    question: bytes | None
    answer: bytes | None


@dataclass(frozen=True, slots=True)
class ClaimId:
    """A claim's public id, and the 16-byte hash of id and consumer that is stored on its events."""

    text: str
    ref: bytes

    @classmethod
    def from_request(cls, text: str | None, consumer: str | None) -> ClaimId:
        """Use the caller's id, or generate one if there is none."""
        if not text:
            text = _GENERATED_PREFIX + new_id().hex()
            text += _checksum(text)
        name = f"{consumer or ''}\0{text}"
        return cls(text, hashlib.sha256(name.encode()).digest()[:16])

    @property
    def is_generated(self) -> bool:
        """Whether the server generated this id and it has its checksum."""
        return _GENERATED_PATTERN.fullmatch(self.text) is not None and self.text.endswith(
            _checksum(self.text[:-_CHECKSUM_LENGTH])
        )

    @property
    def unused_text(self) -> str:
        """The id to return when nothing was claimed. Sending it again starts a new claim."""
        return self.text[:-_CHECKSUM_LENGTH] if self.is_generated else self.text


def _checksum(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:_CHECKSUM_LENGTH]


def claimed_by(consumer: str) -> ColumnElement[bool]:
    """Build the SQL condition that an event is claimed by exactly this consumer.

    It compares bytes, because MySQL ignores trailing spaces when it compares text.
    """
    return cast(InboxEvent.consumer, LargeBinary) == consumer.encode()


ClaimKey = tuple[bytes, bytes]
"""The primary key of a claim's record: the recipient id and `ClaimId.ref`."""


def list_recorded(session: Session, keys: Sequence[ClaimKey]) -> set[ClaimKey]:
    """Return the keys of those claims that have already taken events."""
    return set(_FIND.rows_merged(session, [{"recipient": r, "ref": ref} for r, ref in keys]))


def record_claim_ids(session: Session, keys: Sequence[ClaimKey], now: datetime) -> None:
    """Record claim ids with the next statement. A concurrent request with one of them waits for it.

    That statement raises IntegrityError if an id is already recorded.
    """
    _INSERT.defer(session, [(*key, now) for key in sorted(keys)])


def delete_claim_id(session: Session, key: ClaimKey) -> None:
    """Delete the record of a claim that got no events."""
    recipient_id, ref = key
    statement = delete(ClaimRecord).filter_by(recipient_id=recipient_id, claim_ref=ref)
    session.execute(statement)


def load_live_events(
    session: Session,
    recipient_id: bytes,
    projects: Sequence[CachedProject],
    now: datetime,
    *,
    claim_ref: bytes,
) -> list[bytes]:
    """Return as JSON the events of one claim whose leases are still live.

    The claim itself was limited to one page, so the list needs no limit of its own.
    """
    live = _select_live(recipient_id, projects, now)
    return _load(session, live.where(InboxEvent.claim_ref == claim_ref), now)


def list_live_claims(
    session: Session, agent: Principal, *, consumer: str | None, limit: int, token: str | None
) -> pagination.Page[bytes]:
    """List one page of the events that an agent holds under a live lease, in claim order.

    Args:
        session: The open transaction.
        agent: The owner of the inbox.
        consumer: List only this consumer's events. None lists those of all consumers.
        limit: The maximum number of events. A page also ends at `PAGE_BYTES`.
        token: The previous page's token, or None for the first page.

    Returns:
        The events as JSON objects.

    Raises:
        InsufficientScope: The agent may not claim in any project.
        PageTokenInvalid: The token was not issued for this list.

    """
    now = database_now(session)
    live = _select_live(agent.id, agent.require_any(ScopeAction.CLAIM), now)
    if consumer is not None:
        live = live.where(claimed_by(consumer))
    list_key = ("claims", agent.public_id, consumer or "")
    rank, number = InboxEvent.rank, InboxEvent.sequence_number
    if (after := pagination.decode(session, list_key, token)) is not None:
        live = live.where((rank > after[0]) | ((rank == after[0]) & (number > after[1])))
    size = stored_size(EventContent.envelope, *SAVED_COLUMNS)
    sizes = live.with_only_columns(rank, number, InboxEvent.payload_bytes, size)
    rows = session.execute(sizes.limit(limit + 1)).all()
    fitting = fit_page(rows[:limit], lambda row: row.payload_bytes + row.size)
    page, next_token = pagination.paginate(
        session, list_key, rows, len(fitting), lambda row: [row.rank, row.sequence_number]
    )
    numbers = [row.sequence_number for row in page]
    return pagination.Page(_load(session, live.where(number.in_(numbers)), now), next_token)


def _select_live(
    recipient_id: bytes, projects: Sequence[CachedProject], now: datetime
) -> AnySelect:
    return (
        indexes.select_events(
            LeaseEntry.__table__,
            InboxEvent.__table__,
            EventContent.envelope,
            EventContent.payload,
            *SAVED_COLUMNS,
        )
        .join(EventContent, indexes.is_event_of(EventContent.__table__))
        .where(
            LeaseEntry.recipient_id == recipient_id,
            LeaseEntry.due_at > now,
            LeaseEntry.project_id.in_([p.id for p in projects]),
        )
        .order_by(InboxEvent.rank, InboxEvent.sequence_number)  # This is the claim order.
    )


def _load(session: Session, statement: AnySelect, now: datetime) -> list[bytes]:
    return [serialize_held_event(row, now) for row in session.execute(statement)]


def serialize_held_event(row: Any, now: datetime) -> bytes:
    """Return the JSON of a claimed event, from its row joined with its content."""
    return serialize_claimed_event(
        row,
        row,
        generation=row.claim_generation,
        attempts=row.attempts,
        lease_end=row.claim_expires_at,
        now=now,
    )


def serialize_claimed_event(
    row: LockedEvent,
    content: ClaimedContent,
    *,
    generation: int,
    attempts: int,
    lease_end: datetime,
    now: datetime,
) -> bytes:
    """Render a claimed event as JSON, with its generation, fence, lease, last progress and answer."""
    fields = _lease_fields(generation, row.fence_base, lease_end, now)
    if row.ordering_gap:
        fields += b',"ordering_gap":%d' % row.ordering_gap
    if content.answer:
        redriven = b"false" if row.asks else b"true"  # Only a redrive resets the count.
        fields += _ANSWER_TEMPLATE % (content.answer[1:-1], content.question or b"null", redriven)
    return serialize_event(
        row,  # type: ignore[arg-type]  # `not_before` is not read for a claimed event
        content.envelope,
        content.payload,
        status=State.CLAIMED,
        attempts=attempts,
        extra_fields=b'%b,"progress":%b' % (fields, content.progress or b"null"),
    )


@lru_cache(maxsize=16)  # The events of one claim usually share these values.
def _lease_fields(
    generation: int, fence_base: int | None, lease_end: datetime, now: datetime
) -> bytes:
    fence = b"null" if fence_base is None else b"%d" % (fence_base + generation)
    remaining_ms = max(0, int((lease_end - now).total_seconds() * 1000))
    return _LEASE_TEMPLATE % (generation, fence, timestamp_json(lease_end), remaining_ms)


_WHERE_KEY = (
    ClaimRecord.recipient_id == bindparam("recipient"),
    ClaimRecord.claim_ref == bindparam("ref"),
)
_FIND = CompiledStatement(
    select(ClaimRecord.recipient_id, ClaimRecord.claim_ref).where(*_WHERE_KEY)
)
_INSERT = BulkInsert(ClaimRecord, "recipient_id", "claim_ref", "created_at")
_ANSWER_TEMPLATE = b',"answer":{%b,"question":%b,"redriven":%b}'
_LEASE_TEMPLATE = b',"claim_generation":%d,"fence":%b,"claim_expires_at":%b,"lease_remaining_ms":%d'
