"""Publish: events for one or many recipients, all rows or none.

`publish` checks and records; `write` gives the events their places, as the last thing of the
transaction, so that inbox rows are locked only for the length of the commit. Lock order: inbox
rows ascending over all recipients of the transaction, then what `place` locks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import product
from typing import Any

from sqlalchemy import Table, insert
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.context import context
from restante.errors import InboxFull
from restante.inbox import provenance
from restante.inbox.delays import checked_times
from restante.inbox.publishing import capacity, idempotency, supersede
from restante.inbox.publishing.append import LockedInboxRow, advance_one, lock_inboxes, place
from restante.inbox.publishing.publication import (
    Arrival,
    Publication,
    Published,
    hash_key,
    numbered,
)
from restante.inbox.publishing.recipients import (
    Recipients,
    check_recipients,
    current_limits,
    project_of,
)
from restante.lifecycle import Gate
from restante.permissions.principal import Principal, Project
from restante.storage.application import join_transaction
from restante.storage.ids import new_ids
from restante.storage.mysql.statements import Insert
from restante.storage.tables.inbox import event_correlation, publication_key, scheduled_event
from restante.storage.transaction import Repeat, TransactionLocal, before_commit

_RECORDED: TransactionLocal[_Recorded] = TransactionLocal()


@dataclass(slots=True)
class _Recorded:
    """What a transaction has published so far."""

    tenant_id: bytes
    first: Recipients
    limits: dict[bytes, int] = field(default_factory=dict)
    arrivals: list[Arrival] = field(default_factory=list)
    keys: list[dict[str, object]] = field(default_factory=list)
    correlations: list[tuple[bytes, bytes, bytes]] = field(default_factory=list)

    def __copy__(self) -> _Recorded:
        """As it is now, whatever is recorded later (a savepoint may be rolled back)."""
        return replace(
            self,
            limits=dict(self.limits),
            arrivals=list(self.arrivals),
            keys=list(self.keys),
            correlations=list(self.correlations),
        )


def publish(
    session: Session,
    producer: Principal,
    publications: Sequence[Publication],
    *,
    server_type: str | None = None,
) -> list[Published]:
    """Record publications → one Published per publication and recipient, in the order listed.

    Raises InsufficientScope or ValidationFailed for a project, RecipientRefused (unknown, foreign,
    removed or without the project: alike), IdempotencyKeyReused; when written, InboxFull, and Repeat
    where another transaction used an idempotency_key meanwhile: run this one again.
    Raises ValidationFailed for a reserved type, and for a `corrects` that names no event of this
    producer. `server_type` is for the server's own use: it permits that one reserved type.
    Raises UnsupportedSession for a session in which the events could not be written.
    """
    session = join_transaction(session)
    projects = _projects(producer, publications)
    provenance.check_types(publications, server_type=server_type)
    recipients = check_recipients(session, producer, publications)
    twins = idempotency.find_twins(session, producer, publications)
    recorded = _recorded(session, producer, recipients)
    provenance.check_corrections(session, producer, publications, recorded.arrivals)
    ids = iter(new_ids(sum(len(p.recipients) * (1 + len(p.more)) for p in publications)))
    now, most = recorded.first.now, context(session).limits.max_attempts
    published: list[Published] = []
    told_before: tuple[object, ...] = ()
    envelope = b""
    # recorded together at the end: one that is refused leaves nothing of its call
    arrivals: list[Arrival] = []
    keys: list[dict[str, object]] = []
    correlations: list[tuple[bytes, bytes, bytes]] = []
    for index, publication in numbered(publications):
        # The times were valid when the events were created. They may have passed by now.
        if twins and (earlier := idempotency.all_existing(session, twins, publication)):
            published += earlier
            continue
        available_at, expires_at = checked_times(session, publication, now, f"/events/{index}")
        state = Gate.SCHEDULED if available_at > now else Gate.CLAIMABLE
        told = publication.told()
        if told != told_before:  # most calls say the same of many payloads
            told_before, envelope = told, publication.envelope(producer, now)
        options = publication.options()
        key_hash, own_key = publication.key_hash(), publication.idempotency_key
        correlation = publication.correlation_id
        correlated = hash_key(correlation) if correlation else None
        supersedes = publication.supersedes_hash(producer)
        project_id = projects[publication.project].id
        attempts = publication.max_attempts or most
        claim_only = publication.type == provenance.WORK_ASSIGNMENT
        for payload, recipient_id in product(
            (publication.payload, *publication.more), publication.recipients
        ):
            twin = twins.get((recipient_id, hash_key(own_key))) if own_key else None
            if twin is not None:
                published.append(idempotency.existing(session, twin, publication, recipient_id))
                continue
            event = Published(next(ids), recipient_id, state)
            published.append(event)
            arrivals.append(
                Arrival(  # by keyword it takes twice as long
                    event.event_id,
                    recipient_id,
                    project_id,
                    -publication.priority,
                    attempts,
                    key_hash,
                    available_at,
                    expires_at,
                    envelope,
                    options,
                    payload,
                    event,
                    supersedes,
                    claim_only,
                )
            )
            if own_key:
                keys.append(
                    idempotency.key_row(session, producer, publication, event, available_at)
                )
            if correlated is not None:
                correlations.append((producer.tenant_id, correlated, event.event_id))
    recorded.arrivals += arrivals
    recorded.keys += keys
    recorded.correlations += correlations
    return published


def write(session: Session) -> None:
    """Write what was recorded: rows, sequences, rings. Runs by itself before the commit.

    Raises InboxFull, naming the recipients; nothing of the transaction is written then.
    """
    recorded = _RECORDED.pop(session)
    if recorded is None or not recorded.arrivals:
        return
    now = recorded.first.now
    placed = [a for a in recorded.arrivals if a.available_at <= now]
    counts = Counter(a.recipient_id for a in recorded.arrivals)
    newer = [a for a in recorded.arrivals if a.supersedes is not None]
    later = [a for a in recorded.arrivals if a.available_at > now]
    is_plain = not newer and recorded.first.tenant_limit is None
    heads = _advance_one(session, recorded, placed, counts) if is_plain else None
    advanced = heads is not None
    if heads is None:
        rows = lock_inboxes(session, counts)
        if newer:  # what goes makes room
            supersede.cancel_older(session, newer, now)
        due = Counter(a.recipient_id for a in placed)
        _check_capacity(session, recorded, rows, due=due, scheduled=counts - due)
        heads = {a.recipient_id: rows[a.recipient_id].head for a in placed}
    try:
        _insert(session, publication_key, recorded.keys)
    except IntegrityError as error:
        raise Repeat from error  # another call with this key has committed: look again
    _CORRELATIONS.later(session, recorded.correlations)
    if placed:
        place(session, placed, heads, now, advanced=advanced)
    _schedule(session, later)
    supersede.cancel_own(session, newer)


def _check_capacity(
    session: Session,
    recorded: _Recorded,
    rows: Mapping[bytes, LockedInboxRow],
    *,
    due: Counter[bytes],
    scheduled: Counter[bytes],
) -> None:
    """Raise InboxFull if a locked inbox or the tenant has no room under its current limit."""
    now = recorded.first.now

    def check(limits: Mapping[bytes, int], tenant_limit: int | None) -> None:
        capacity.check(session, rows, limits, due=due, scheduled=scheduled, now=now)
        if tenant_limit is not None:
            capacity.check_tenant(
                session,
                recorded.tenant_id,
                tenant_limit,
                due=due.total(),
                scheduled=scheduled.total(),
                now=now,
            )

    known = {r: recorded.limits[r] for r in rows}, recorded.first.tenant_limit
    try:
        check(*known)
    except InboxFull:
        # The limits may have come from the cache and been raised since.
        current = current_limits(session, rows.keys())
        if current == known:
            raise
        check(*current)


def _advance_one(
    session: Session, recorded: _Recorded, placed: Sequence[Arrival], counts: Mapping[bytes, int]
) -> dict[bytes, int] | None:
    """Where there is one recipient and nothing is scheduled: his head before, already moved on."""
    if len(counts) != 1 or len(placed) != len(recorded.arrivals):
        return None
    (recipient_id,) = counts
    more = len(placed)
    head = advance_one(
        session,
        recipient_id,
        placed=more,
        limit=recorded.limits[recipient_id],
        now=recorded.first.now,
    )
    return None if head is None else {recipient_id: head}


def _projects(producer: Principal, publications: Sequence[Publication]) -> dict[str, Project]:
    """The projects of the publications, by slug, each checked once."""
    projects: dict[str, Project] = {}
    for index, publication in numbered(publications):
        if publication.project not in projects:
            found = project_of(producer, publication, f"/events/{index}")
            projects[publication.project] = found
    return projects


def _recorded(session: Session, producer: Principal, recipients: Recipients) -> _Recorded:
    recorded = _RECORDED.get(session)
    if recorded is None:
        recorded = _RECORDED.setdefault(session, _Recorded(producer.tenant_id, recipients))
        before_commit(session, write)
    recorded.limits.update(recipients.limits)
    return recorded


def _schedule(session: Session, arrivals: Sequence[Arrival]) -> None:
    """Those not due yet wait in a table of their own; `timers` gives them their numbers."""
    if not arrivals:
        return
    _insert(
        session,
        scheduled_event,
        [
            {
                "event_id": a.event_id,
                "recipient_id": a.recipient_id,
                "project_id": a.project_id,
                "state": Gate.SCHEDULED,
                "rank": a.rank,
                "payload_bytes": len(a.payload),
                "max_attempts": a.max_attempts,
                "key_hash": a.key_hash,
                "available_at": a.available_at,
                "expires_at": a.expires_at,
                "due_at": a.available_at,
                "envelope": a.envelope,
                "options": a.options,
                "payload": a.payload,
            }
            for a in arrivals
        ],
    )
    capacity.add_scheduled(session, Counter(a.recipient_id for a in arrivals))


def _insert(session: Session, table: Table, rows: Sequence[dict[str, Any]]) -> None:
    if rows:
        session.connection().execute(insert(table), rows)


_CORRELATIONS = Insert(event_correlation, "tenant_id", "correlation_hash", "event_id")
