"""Publish events to one or more inboxes, atomically.

Publishing has two steps. `publish` validates the publications and buffers their events in the
transaction. `write_events` assigns sequence numbers and inserts the rows. It runs just before the
commit, unless the caller needs the sequence numbers and calls it earlier, as the HTTP API does.
Inbox rows are locked only from then until the commit.

Lock order: the inbox rows of all recipients in ascending order, then the rows that `append` locks.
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
from restante.inbox.delays import validate_times
from restante.inbox.publishing import capacity, idempotency, supersede
from restante.inbox.publishing.append import LockedInboxRow, append, lock_inboxes, try_advance_head
from restante.inbox.publishing.publication import (
    NewEvent,
    Publication,
    Published,
    enumerate_publications,
    hash_key,
)
from restante.inbox.publishing.recipients import (
    RecipientCheck,
    authorize_project,
    check_recipients,
    current_limits,
)
from restante.lifecycle import State
from restante.permissions.principal import Principal, Project
from restante.storage.application import join_transaction
from restante.storage.ids import new_ids
from restante.storage.mysql.statements import BulkInsert
from restante.storage.tables.inbox import event_correlation, publication_key, scheduled_event
from restante.storage.transaction import RetryTransaction, TransactionLocal, before_commit

_BUFFER: TransactionLocal[_PublishBuffer] = TransactionLocal()


@dataclass(slots=True)
class _PublishBuffer:
    """The events that a transaction has published but not written yet."""

    tenant_id: bytes
    first_check: RecipientCheck
    """The result of the first recipient check. Its time applies to all the events."""
    limits: dict[bytes, int] = field(default_factory=dict)
    events: list[NewEvent] = field(default_factory=list)
    key_rows: list[dict[str, object]] = field(default_factory=list)
    correlation_rows: list[tuple[bytes, bytes, bytes]] = field(default_factory=list)

    def __copy__(self) -> _PublishBuffer:
        """Return an independent snapshot, to be restored if a savepoint is rolled back."""
        return replace(
            self,
            limits=dict(self.limits),
            events=list(self.events),
            key_rows=list(self.key_rows),
            correlation_rows=list(self.correlation_rows),
        )


def publish(
    session: Session,
    producer: Principal,
    publications: Sequence[Publication],
    *,
    server_type: str | None = None,
) -> list[Published]:
    """Publish events as part of the session's transaction.

    Event ids are known at once. The rows are written just before the commit, which can raise two
    more errors: `InboxFull`, and `RetryTransaction` if another transaction has used one of the
    idempotency keys in the meantime. After `RetryTransaction`, run the whole transaction again.

    Args:
        session: The open transaction.
        producer: The service or agent that publishes.
        publications: The messages to publish. Applications use `library.publish` instead.
        server_type: For the server's own use. Permits this one reserved event type.

    Returns:
        One `Published` for each message and recipient, in the order given.

    Raises:
        InsufficientScope: The producer may not publish in a project.
        ValidationFailed: A project is unknown, a type is reserved, a time is out of range, or
            `corrects` does not name an event of this producer.
        RecipientRefused: A recipient is unknown, removed, in another tenant or without access to
            the project. The error does not reveal which.
        IdempotencyKeyReused: An idempotency key was used before with a different body.
        UnsupportedSession: Events cannot be written in this session.
    """
    session = join_transaction(session)
    projects = _authorize_projects(producer, publications)
    provenance.check_types(publications, server_type=server_type)
    recipients = check_recipients(session, producer, publications)
    duplicates = idempotency.find_duplicates(session, producer, publications)
    buffer = _get_buffer(session, producer, recipients)
    provenance.check_corrections(session, producer, publications, buffer.events)
    ids = iter(new_ids(sum(len(p.recipients) * (1 + len(p.extra_payloads)) for p in publications)))
    now, default_max_attempts = buffer.first_check.now, context(session).limits.max_attempts
    published: list[Published] = []
    previous_envelope_key: tuple[object, ...] = ()
    envelope = b""
    # These are added to the buffer only at the end, so a call that fails leaves nothing behind.
    events: list[NewEvent] = []
    key_rows: list[dict[str, object]] = []
    correlation_rows: list[tuple[bytes, bytes, bytes]] = []
    for index, publication in enumerate_publications(publications):
        # Check for a retry first: its times were valid originally, but may have passed by now.
        if duplicates and (
            earlier := idempotency.get_all_existing(session, duplicates, publication)
        ):
            published += earlier
            continue
        available_at, expires_at = validate_times(session, publication, now, f"/events/{index}")
        state = State.SCHEDULED if available_at > now else State.CLAIMABLE
        envelope_key = publication.envelope_key()
        # Consecutive publications often share an envelope.
        if envelope_key != previous_envelope_key:
            previous_envelope_key, envelope = envelope_key, publication.envelope(producer, now)
        options = publication.options()
        key_hash, idempotency_key = publication.key_hash(), publication.idempotency_key
        correlation_id = publication.correlation_id
        correlation_hash = hash_key(correlation_id) if correlation_id else None
        supersedes_hash = publication.supersedes_hash(producer)
        project_id = projects[publication.project].id
        max_attempts = publication.max_attempts or default_max_attempts
        claim_only = publication.type == provenance.WORK_ASSIGNMENT
        for payload, recipient_id in product(
            (publication.payload, *publication.extra_payloads), publication.recipients
        ):
            duplicate = (
                duplicates.get((recipient_id, hash_key(idempotency_key)))
                if idempotency_key
                else None
            )
            if duplicate is not None:
                published.append(
                    idempotency.get_existing(session, duplicate, publication, recipient_id)
                )
                continue
            event = Published(next(ids), recipient_id, state)
            published.append(event)
            events.append(
                NewEvent(  # Keyword arguments would take twice as long.
                    event.event_id,
                    recipient_id,
                    project_id,
                    -publication.priority,
                    max_attempts,
                    key_hash,
                    available_at,
                    expires_at,
                    envelope,
                    options,
                    payload,
                    event,
                    supersedes_hash,
                    claim_only,
                )
            )
            if idempotency_key:
                key_rows.append(
                    idempotency.build_key_row(session, producer, publication, event, available_at)
                )
            if correlation_hash is not None:
                correlation_rows.append((producer.tenant_id, correlation_hash, event.event_id))
    buffer.events += events
    buffer.key_rows += key_rows
    buffer.correlation_rows += correlation_rows
    return published


def write_events(session: Session) -> None:
    """Write the buffered events and notify their recipients. Runs automatically before the commit.

    Raises:
        InboxFull: A recipient or the tenant has no room. Nothing in the transaction is committed.
        RetryTransaction: Another transaction has just used one of the idempotency keys.
    """
    buffer = _BUFFER.pop(session)
    if buffer is None or not buffer.events:
        return
    now = buffer.first_check.now
    due_events = [e for e in buffer.events if e.available_at <= now]
    counts = Counter(e.recipient_id for e in buffer.events)
    superseding = [e for e in buffer.events if e.supersedes is not None]
    scheduled_events = [e for e in buffer.events if e.available_at > now]
    can_use_fast_path = not superseding and buffer.first_check.tenant_limit is None
    heads = (
        _reserve_in_single_inbox(session, buffer, due_events, counts) if can_use_fast_path else None
    )
    heads_advanced = heads is not None
    if heads is None:
        rows = lock_inboxes(session, counts)
        if superseding:  # Cancel first, because that frees capacity.
            supersede.cancel_older(session, superseding, now)
        due = Counter(e.recipient_id for e in due_events)
        _check_capacity(session, buffer, rows, due=due, scheduled=counts - due)
        heads = {e.recipient_id: rows[e.recipient_id].head for e in due_events}
    try:
        _insert(session, publication_key, buffer.key_rows)
    except IntegrityError as error:
        raise RetryTransaction from error  # Another request with this key has committed.
    _INSERT_CORRELATIONS.defer(session, buffer.correlation_rows)
    if due_events:
        append(session, due_events, heads, now, heads_advanced=heads_advanced)
    _schedule(session, scheduled_events)
    supersede.cancel_within_transaction(session, superseding)


def _check_capacity(
    session: Session,
    buffer: _PublishBuffer,
    rows: Mapping[bytes, LockedInboxRow],
    *,
    due: Counter[bytes],
    scheduled: Counter[bytes],
) -> None:
    """Raise InboxFull if a locked inbox or the tenant has no room under its current limit."""
    now = buffer.first_check.now

    def check(limits: Mapping[bytes, int], tenant_limit: int | None) -> None:
        capacity.check_inboxes(session, rows, limits, due=due, scheduled=scheduled, now=now)
        if tenant_limit is not None:
            capacity.check_tenant(
                session,
                buffer.tenant_id,
                tenant_limit,
                due=due.total(),
                scheduled=scheduled.total(),
                now=now,
            )

    cached = {r: buffer.limits[r] for r in rows}, buffer.first_check.tenant_limit
    try:
        check(*cached)
    except InboxFull:
        # The limits may have come from the cache and been raised since.
        current = current_limits(session, rows.keys())
        if current == cached:
            raise
        check(*current)


def _reserve_in_single_inbox(
    session: Session,
    buffer: _PublishBuffer,
    due_events: Sequence[NewEvent],
    counts: Mapping[bytes, int],
) -> dict[bytes, int] | None:
    """Try to reserve sequence numbers in one statement, for one recipient and no scheduled events.

    Returns:
        The previous head by recipient id, or None if the caller must use `lock_inboxes` instead.
    """
    if len(counts) != 1 or len(due_events) != len(buffer.events):
        return None
    (recipient_id,) = counts
    count = len(due_events)
    head = try_advance_head(
        session,
        recipient_id,
        count=count,
        limit=buffer.limits[recipient_id],
        now=buffer.first_check.now,
    )
    return None if head is None else {recipient_id: head}


def _authorize_projects(
    producer: Principal, publications: Sequence[Publication]
) -> dict[str, Project]:
    """Check that the producer may publish in each project, and return the projects by slug."""
    projects: dict[str, Project] = {}
    for index, publication in enumerate_publications(publications):
        if publication.project not in projects:
            project = authorize_project(producer, publication, f"/events/{index}")
            projects[publication.project] = project
    return projects


def _get_buffer(
    session: Session, producer: Principal, recipients: RecipientCheck
) -> _PublishBuffer:
    """Return the transaction's buffer. The first call also registers `write_events`."""
    buffer = _BUFFER.get(session)
    if buffer is None:
        buffer = _BUFFER.setdefault(session, _PublishBuffer(producer.tenant_id, recipients))
        before_commit(session, write_events)
    buffer.limits.update(recipients.limits)
    return buffer


def _schedule(session: Session, events: Sequence[NewEvent]) -> None:
    """Store events that are not due yet. `timers` appends them to their inboxes later."""
    if not events:
        return
    _insert(
        session,
        scheduled_event,
        [
            {
                "event_id": e.event_id,
                "recipient_id": e.recipient_id,
                "project_id": e.project_id,
                "state": State.SCHEDULED,
                "rank": e.rank,
                "payload_bytes": len(e.payload),
                "max_attempts": e.max_attempts,
                "key_hash": e.key_hash,
                "available_at": e.available_at,
                "expires_at": e.expires_at,
                "due_at": e.available_at,
                "envelope": e.envelope,
                "options": e.options,
                "payload": e.payload,
            }
            for e in events
        ],
    )
    capacity.add_scheduled(session, Counter(e.recipient_id for e in events))


def _insert(session: Session, table: Table, rows: Sequence[dict[str, Any]]) -> None:
    if rows:
        session.connection().execute(insert(table), rows)


_INSERT_CORRELATIONS = BulkInsert(event_correlation, "tenant_id", "correlation_hash", "event_id")
