"""Publish events to one or more inboxes, atomically, as part of a larger transaction.

Publishing has two steps. `publish` validates the publications and buffers their events in the
transaction. `write_events` assigns sequence numbers and inserts the rows. It runs just before the
commit, unless the caller needs the sequence numbers and calls it earlier. Inbox rows are locked
only from then until the commit. The publish endpoints run the same steps through `requests`.

Lock order: the inbox rows of all recipients in ascending order, then the rows that `append` locks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from sqlalchemy.orm import Session

from restante.inbox import failures, ordering, timers
from restante.inbox.envelope import read_type_and_sender
from restante.inbox.publishing import capacity, idempotency, prepare, supersede
from restante.inbox.publishing.append import LockedInboxRow, append, lock_inboxes
from restante.inbox.publishing.hops import LOOP_REASON
from restante.inbox.publishing.publication import SCHEDULED_FIELDS, NewEvent, Publication, Published
from restante.inbox.publishing.recipients import check_recipients
from restante.lifecycle import State
from restante.models.inbox import EventCorrelation, ScheduledEvent
from restante.notifications.notify import record_change
from restante.permissions.principal import Principal
from restante.storage.application import JoinedTransaction
from restante.storage.loading import insert_many
from restante.storage.statements import BulkInsert
from restante.storage.transaction import RetryTransaction, TransactionLocal, before_commit

_BUFFER: TransactionLocal[list[prepare.EventBatch]] = TransactionLocal()


def publish(
    session: Session,
    producer: Principal,
    publications: Sequence[Publication],
    *,
    server_type: str | None = None,
    settled: Collection[bytes] = (),
) -> list[Published]:
    """Publish events as part of the session's transaction.

    Event ids are known at once. The rows are written just before the commit, which can raise two
    more errors: `InboxFull`, and `RetryTransaction` if another transaction has used one of the
    idempotency keys or removed a recipient. After `RetryTransaction`, run the whole transaction again.

    Args:
        session: The open transaction.
        producer: The service or agent that publishes.
        publications: The messages to publish. Applications use `library.publish` instead.
        server_type: For the server's own use. Permits this one reserved event type.
        settled: The ids of the events that the same turn settles. They are parents of the new ones.

    Returns:
        One `Published` for each message and recipient, in the order given.

    Raises:
        InsufficientScope: The producer may not publish in a project.
        ValidationFailed: A project is unknown, a type is reserved, a time is out of range, or
            `corrects` does not name an event of this producer.
        RecipientRefused: A recipient is unknown, removed, in another tenant or without access to
            the project. The error does not reveal which.
        IdempotencyKeyReused: An idempotency key was used before with a different body.
    """
    batch = prepare_batch(session, producer, publications, server_type=server_type, settled=settled)
    if batch.events:
        _BUFFER.setdefault(session, []).append(batch)
        before_commit(session, write_events)
    return batch.published


def prepare_batch(
    session: Session,
    producer: Principal,
    publications: Sequence[Publication],
    *,
    server_type: str | None = None,
    settled: Collection[bytes] = (),
) -> prepare.EventBatch:
    """Run the checks of `publish`, and build the events without publishing them."""
    prepare.check_publications(producer, publications, server_type)
    recipients = check_recipients(session, producer, publications)
    earlier = _BUFFER.get(session) or ()
    return prepare.build_batch(session, producer, publications, recipients, earlier, settled)


def write_events(session: Session) -> None:
    """Lock the inboxes and write the buffered events. Runs automatically before the commit.

    Raises the errors of `write_batches`.
    """
    if batches := _BUFFER.pop(session):
        recipient_ids = {event.recipient_id for batch in batches for event in batch.events}
        write_batches(session, batches, lock_inboxes(session, recipient_ids))


def write_batches(
    session: Session, batches: Sequence[prepare.EventBatch], inboxes: Mapping[bytes, LockedInboxRow]
) -> None:
    """Write events to their locked inboxes and notify the recipients, with one INSERT per table.

    Raises:
        InboxFull: A recipient or a tenant has no room. The transaction must be rolled back.
        RetryTransaction: Another transaction has just used one of the idempotency keys, or removed
            a recipient.
    """
    now = max(batch.now for batch in batches)
    events = [event for batch in batches for event in batch.events]
    if any(inboxes[event.recipient_id].closed for event in events):
        raise RetryTransaction  # A recipient has just been removed, so the retry is refused.
    if superseding := [event for event in events if event.supersedes]:
        supersede.cancel_older(session, superseding, now)  # First, because this frees capacity.
    capacity.Capacity(session, inboxes, now).check(batches)

    idempotency.insert_keys(session, [row for batch in batches for row in batch.key_rows])
    _INSERT_CORRELATIONS.defer(session, [row for batch in batches for row in batch.correlations])
    if due := [event for event in events if event.available_at <= now]:
        append(session, due, inboxes, now)
    if scheduled := [event for event in events if event.available_at > now]:
        _schedule(session, scheduled, inboxes)
    if superseding:  # New events may share a key.
        supersede.cancel_within_transaction(session, superseding)
    for batch in batches:
        if batch.loops:
            failures.record_quarantined(session, batch.loops, now, LOOP_REASON)
    waiting = [e for e in due if e.key_hash and e.published and e.published.state is State.WAITING]
    # Busy publishers can keep timers from ever locking a key. An application is left out, because it
    # would keep the events' locks for long.
    if waiting and not isinstance(session, JoinedTransaction):
        timers.run_key_timers(session, ordering.key_ids(waiting))


def _schedule(
    session: Session, events: Sequence[NewEvent], inboxes: Mapping[bytes, LockedInboxRow]
) -> None:
    """Store events that are not due yet. `timers` appends them to their inboxes later."""
    labels = [read_type_and_sender(event.envelope) for event in events]
    insert_many(
        session,
        ScheduledEvent,
        [
            {
                **{name: getattr(event, name) for name in SCHEDULED_FIELDS},
                "tenant_id": inboxes[event.recipient_id].tenant_id,
                "type": event_type,
                "sender": sender,
                "state": State.SCHEDULED,
                "payload_bytes": len(event.payload),
                "due_at": event.available_at,
            }
            for event, (event_type, sender) in zip(events, labels, strict=True)
        ],
    )
    capacity.add_scheduled(session, Counter(event.recipient_id for event in events))
    for event in events:
        record_change(session, event.recipient_id)


_INSERT_CORRELATIONS = BulkInsert(EventCorrelation, *prepare.CorrelationRow._fields)
