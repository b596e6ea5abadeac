"""Publish events to one or more inboxes, atomically, as part of a larger transaction.

Publishing has three steps: `prepare_batch` validates the publications and builds their events,
`lock_inboxes` locks the recipients, and `write_batches` numbers and inserts the events.

`publish` puts off the last two until just before the commit, so that the inboxes are locked only
briefly. `publish_requests` takes them at once, for a group of HTTP requests that share one
transaction (see `storage.group_commit`).

Lock order: the inbox rows of all recipients in ascending order, then the rows that `append` locks.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from sqlalchemy.orm import Session

from restante.errors import RestanteError
from restante.inbox.events import failures
from restante.inbox.events.failures import LOOP_REASON
from restante.inbox.events.publication import Publication, Published, serialize_published
from restante.inbox.publishing import idempotency, prepare, supersede
from restante.inbox.publishing.idempotency import KeyedResult, RequestKey, StoredResults
from restante.inbox.publishing.recipients import (
    Recipients,
    check_recipients,
    load_recipients,
    report_addresses_as_given,
)
from restante.inbox.state import capacity, ordering, scheduled, timers
from restante.inbox.state.append import LockedInboxRow, append, lock_inboxes
from restante.lifecycle import State
from restante.models.inbox import EventCorrelation
from restante.permissions.principal import Principal
from restante.storage.application import JoinedTransaction
from restante.storage.group_commit import Postponed, RunSeparately
from restante.storage.statements import BulkInsert
from restante.storage.transaction import RetryTransaction, TransactionLocal, before_commit, may_wait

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
    recipients: Recipients | None = None,
    *,
    server_type: str | None = None,
    settled: Collection[bytes] = (),
) -> prepare.EventBatch:
    """Run the checks of `publish`, and build the events. `recipients` saves their lookup."""
    prepare.check_publications(producer, publications, server_type)
    if recipients is None:
        recipients = check_recipients(session, producer, publications)
    else:
        recipients.check(publications)
    earlier = _BUFFER.get(session) or ()
    return prepare.build_batch(session, producer, publications, recipients, earlier, settled)


def write_events(session: Session) -> None:
    """Lock the inboxes and write the buffered events. Runs automatically before the commit.

    Raises the errors of `write_batches`.
    """
    if batches := _BUFFER.pop(session):
        recipient_ids = {event.recipient_id for batch in batches for event in batch.events}
        write_batches(session, batches, lock_inboxes(session, recipient_ids))


@dataclass(slots=True, kw_only=True)
class PublishRequest:
    """One request to publish events.

    Attributes:
        addresses: The agent names and public ids that the request uses.
        slugs: The projects that it publishes in.
        build: Returns the publications, given the agent id of each address.
        key: The request's `Idempotency-Key`, if it has one.
    """

    producer: Principal
    addresses: Collection[str]
    slugs: Collection[str]
    build: Callable[[Mapping[str, bytes]], Sequence[Publication]]
    key: RequestKey | None = None


class PublishResult(NamedTuple):
    """The events of a request, from `serialize_published`. `replayed` is true for a repeat."""

    events: list[dict[str, Any]]
    replayed: bool = False


class _ValidRequest(NamedTuple):
    """A request whose events are ready to be written, with its position in the group."""

    position: int
    key: RequestKey | None
    batch: prepare.EventBatch


PublishOutcome = PublishResult | RestanteError | Postponed
Inboxes = Mapping[bytes, LockedInboxRow]


def publish_requests(session: Session, requests: Sequence[PublishRequest]) -> list[PublishOutcome]:
    """Publish the events of each request, and return each request's result or error.

    A request is postponed if it would have to wait, and the transaction may not.

    Raises:
        IdempotencyInFlight: The first request with one of the keys is still running.
        InboxFull: An inbox or a tenant has no room for the events of all requests together.
        RunSeparately: Two of the requests have the same idempotency key.
    """
    outcomes: dict[int, PublishOutcome] = {}
    valid: list[_ValidRequest] = []
    keys = [request.key for request in requests if request.key]
    with idempotency.look_up(session, keys) as stored:
        recipients = _load_recipients(session, requests)
    for position, request in enumerate(requests):
        match _prepare(session, request, recipients[request.producer.tenant_id], stored):
            case prepare.EventBatch() as batch:
                valid.append(_ValidRequest(position, request.key, batch))
            case outcome:
                outcomes[position] = outcome
    _require_distinct_keys(valid)

    inboxes = _lock(session, valid)
    outcomes |= _postpone_slow_requests(session, valid, inboxes)
    if ready := [request for request in valid if request.position not in outcomes]:
        outcomes |= _write(session, ready, inboxes)
    return [outcomes[position] for position in range(len(requests))]


def _load_recipients(
    session: Session, requests: Sequence[PublishRequest]
) -> dict[bytes, Recipients]:
    """Look up the agents that the requests address, by tenant id."""
    found = {}
    for tenant_id in {request.producer.tenant_id for request in requests}:
        own = [request for request in requests if request.producer.tenant_id == tenant_id]
        addresses = {address for request in own for address in request.addresses}
        slugs = {slug for request in own for slug in request.slugs}
        found[tenant_id] = load_recipients(session, tenant_id, addresses, slugs)
    return found


def _prepare(
    session: Session, request: PublishRequest, recipients: Recipients, stored: StoredResults
) -> prepare.EventBatch | PublishResult | RestanteError:
    """Build a request's events. Return the stored result for a repeat, or the error if it is invalid."""
    agent_ids = recipients.resolve(request.addresses)
    try:
        publications = request.build(agent_ids)
        if request.key and (events := idempotency.replay(stored, request.key)) is not None:
            return PublishResult(events, replayed=True)
        with report_addresses_as_given(agent_ids):
            return prepare_batch(session, request.producer, publications, recipients)
    except RestanteError as error:
        return error


def _require_distinct_keys(requests: Sequence[_ValidRequest]) -> None:
    """Raise RunSeparately if one request must see the result of another, whose key it repeats."""
    rows = [row for request in requests for row in request.batch.key_rows]
    publication_keys = [(row.producer_id, row.recipient_id, row.key_hash) for row in rows]
    request_keys = [(key.principal_id, key.key_hash) for _, key, _ in requests if key]
    if any(len(set(keys)) < len(keys) for keys in (publication_keys, request_keys)):
        raise RunSeparately


def _lock(session: Session, requests: Sequence[_ValidRequest]) -> Inboxes:
    """Lock the recipients' inboxes. A transaction that may not wait gets only those that are free."""
    waits = may_wait(session)
    if waits:  # Reserve the keys, so that a repeat gets 409 instead of waiting too.
        idempotency.reserve(session, [request.key for request in requests if request.key])
    recipient_ids = {event.recipient_id for request in requests for event in request.batch.events}
    return lock_inboxes(session, recipient_ids, skip_locked=not waits) if recipient_ids else {}


def _postpone_slow_requests(
    session: Session, requests: Sequence[_ValidRequest], inboxes: Inboxes
) -> dict[int, Postponed]:
    """Postpone the requests that would hold up a group that may not wait, by position.

    Such a request has an inbox that is locked, an inbox or a tenant that must be counted because it
    may be full, or it supersedes events, which other transactions may have locked.
    """
    if may_wait(session) or not requests:
        return {}
    room = capacity.Capacity(session, inboxes, max(request.batch.now for request in requests))
    slow = {}
    for position, _, batch in requests:
        blocked = (new for new in batch.events if new.supersedes or new.recipient_id not in inboxes)
        if event := next(blocked, None):
            slow[position] = Postponed(event.recipient_id)
        elif possibly_full := room.reserve_without_counting(batch.arrival):
            slow[position] = Postponed(possibly_full.owner_id)
    return slow


def _write(
    session: Session, requests: Sequence[_ValidRequest], inboxes: Inboxes
) -> dict[int, PublishResult]:
    """Write the events, and store each request's result under its key."""
    write_batches(session, [request.batch for request in requests], inboxes)
    results, keyed = {}, []
    for position, key, batch in requests:
        results[position] = result = PublishResult(serialize_published(batch.published))
        if key is not None:
            latest_at = max([event.available_at for event in batch.events], default=batch.now)
            keyed.append(KeyedResult(key, result.events, batch.now, latest_at))
    idempotency.store_results(session, keyed, reserved=may_wait(session))
    return results


def write_batches(
    session: Session,
    batches: Sequence[prepare.EventBatch],
    inboxes: Mapping[bytes, LockedInboxRow],
    *,
    checks_capacity: bool = True,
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
    if checks_capacity:
        capacity.Capacity(session, inboxes, now).check([batch.arrival for batch in batches])

    idempotency.insert_keys(session, [row for batch in batches for row in batch.key_rows])
    _INSERT_CORRELATIONS.defer(session, [row for batch in batches for row in batch.correlations])
    if due := [event for event in events if event.available_at <= now]:
        append(session, due, inboxes, now)
    if later := [event for event in events if event.available_at > now]:
        scheduled.store(session, later, {id_: row.tenant_id for id_, row in inboxes.items()})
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


_INSERT_CORRELATIONS = BulkInsert(EventCorrelation, *prepare.CorrelationRow._fields)
