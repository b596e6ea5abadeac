"""Publish events to one or more inboxes, atomically, as part of a larger transaction.

Publishing has two steps. `publish` validates the publications and buffers their events in the
transaction. `write_events` assigns sequence numbers and inserts the rows. It runs just before the
commit, unless the caller needs the sequence numbers and calls it earlier. Inbox rows are locked
only from then until the commit. The publish endpoints run the same steps through `requests`.

Lock order: the inbox rows of all recipients in ascending order, then the rows that `append` locks.
"""

from __future__ import annotations

from collections import ChainMap, Counter
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime

from sqlalchemy import insert
from sqlalchemy.orm import Session

from restante.inbox import failures
from restante.inbox.publishing import capacity, idempotency, supersede
from restante.inbox.publishing.append import LockedInboxRow, append, lock_inboxes
from restante.inbox.publishing.growth import measure_growth
from restante.inbox.publishing.hops import LOOP_REASON
from restante.inbox.publishing.prepare import EventBatch, build_batch, check_publications
from restante.inbox.publishing.publication import NewEvent, Publication, Published
from restante.inbox.publishing.recipients import check_recipients
from restante.lifecycle import State
from restante.permissions.principal import Principal
from restante.storage.application import join_transaction
from restante.storage.mysql.statements import BulkInsert
from restante.storage.tables.inbox import event_correlation, scheduled_event
from restante.storage.transaction import RetryTransaction, TransactionLocal, before_commit

_BUFFER: TransactionLocal[list[EventBatch]] = TransactionLocal()


def publish(
    session: Session,
    producer: Principal,
    publications: Sequence[Publication],
    *,
    server_type: str | None = None,
    other_bytes: int = 0,
    ignore_quotas: bool = False,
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
        other_bytes: What the same request stores besides the events. Negative if it frees bytes.
        ignore_quotas: For the server's own use. Publishes even if the tenant is over a quota.

    Returns:
        One `Published` for each message and recipient, in the order given.

    Raises:
        InsufficientScope: The producer may not publish in a project.
        ValidationFailed: A project is unknown, a type is reserved, a time is out of range, or
            `corrects` does not name an event of this producer.
        RecipientRefused: A recipient is unknown, removed, in another tenant or without access to
            the project. The error does not reveal which.
        IdempotencyKeyReused: An idempotency key was used before with a different body.
        QuotaExceeded: The tenant has too many pending events or stored bytes.
        UnsupportedSession: Events cannot be written in this session.
    """
    session = join_transaction(session)
    batch = prepare_batch(session, producer, publications, server_type=server_type)
    if not ignore_quotas:
        measure_growth(batch, other_bytes).check(session)
    buffer_batch(session, batch)
    return batch.published


def prepare_batch(
    session: Session,
    producer: Principal,
    publications: Sequence[Publication],
    *,
    server_type: str | None = None,
    settled: Collection[bytes] = (),
) -> EventBatch:
    """Run the checks of `publish`, except the quotas, and build the events without publishing them.

    `settled` has the ids of the events that the same turn settles. They are parents of the new ones.
    """
    check_publications(producer, publications, server_type)
    recipients = check_recipients(session, producer, publications)
    earlier = _BUFFER.get(session) or ()
    return build_batch(session, producer, publications, recipients, earlier, settled)


def buffer_batch(session: Session, batch: EventBatch) -> None:
    """Keep a batch in the transaction until `write_events`."""
    if batch.events:
        _BUFFER.setdefault(session, []).append(batch)
        before_commit(session, write_events)


def write_events(session: Session) -> None:
    """Lock the inboxes and write the buffered events. Runs automatically before the commit.

    Raises the errors of `write_batches`.
    """
    if batches := _BUFFER.pop(session):
        recipient_ids = {event.recipient_id for batch in batches for event in batch.events}
        write_batches(session, batches, lock_inboxes(session, recipient_ids))


def write_batches(
    session: Session, batches: Sequence[EventBatch], inboxes: Mapping[bytes, LockedInboxRow]
) -> None:
    """Write events to their locked inboxes and notify the recipients, with one INSERT per table.

    Raises:
        InboxFull: A recipient or a tenant has no room. The transaction must be rolled back.
        RetryTransaction: Another transaction has just used one of the idempotency keys.
    """
    now = max(batch.now for batch in batches)
    events = [event for batch in batches for event in batch.events]
    if any(inboxes[recipient_id].closed for recipient_id in {e.recipient_id for e in events}):
        raise RetryTransaction  # A recipient has just been removed, so the retry is refused.
    if superseding := [e for e in events if e.supersedes is not None]:
        supersede.cancel_older(session, superseding, now)  # First, because this frees capacity.
    for tenant_id in {batch.tenant_id for batch in batches}:
        _check_capacity(session, [b for b in batches if b.tenant_id == tenant_id], inboxes, now)
    idempotency.insert_keys(session, [row for batch in batches for row in batch.key_rows])
    _INSERT_CORRELATIONS.defer(session, [row for b in batches for row in b.correlation_rows])
    if due := [e for e in events if e.available_at <= now]:
        append(session, due, {r: inbox.head for r, inbox in inboxes.items()}, now)
    _schedule(session, [e for e in events if e.available_at > now])
    supersede.cancel_within_transaction(session, superseding)
    for batch in batches:
        if batch.loops:
            failures.record_quarantined(session, batch.loops, now, LOOP_REASON)


def _check_capacity(
    session: Session,
    batches: Sequence[EventBatch],
    inboxes: Mapping[bytes, LockedInboxRow],
    now: datetime,
) -> None:
    """Raise InboxFull if the batches of one tenant exceed the limit of an inbox or the tenant."""
    events = [event for batch in batches for event in batch.events if not event.quarantined]
    due = Counter([(e.recipient_id, e.project_id) for e in events if e.available_at <= now])
    scheduled = Counter([(e.recipient_id, e.project_id) for e in events if e.available_at > now])
    limits = ChainMap(*[batch.recipients.limits for batch in batches])
    capacity.check_inboxes(session, inboxes, limits, due=due, scheduled=scheduled, now=now)
    tenant_id, limit = batches[0].tenant_id, batches[0].recipients.tenant_limit
    if limit is not None:
        capacity.check_tenant(
            session, tenant_id, limit, due=due.total(), scheduled=scheduled.total(), now=now
        )


def _schedule(session: Session, events: Sequence[NewEvent]) -> None:
    """Store events that are not due yet. `timers` appends them to their inboxes later."""
    if not events:
        return
    session.connection().execute(
        insert(scheduled_event),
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


_INSERT_CORRELATIONS = BulkInsert(
    event_correlation, "tenant_id", "correlation_hash", "event_id", "root_id"
)
