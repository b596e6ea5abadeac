"""Serve a group of publish requests with one set of statements (see `storage.group_commit`).

A group takes these steps, however many requests it has: read the `Idempotency-Key` rows, look up
the recipients, lock the inboxes, insert the events and store the results under their keys.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from sqlalchemy.orm import Session

from restante.errors import RestanteError
from restante.inbox.publishing import idempotency
from restante.inbox.publishing.append import LockedInboxRow, lock_inboxes
from restante.inbox.publishing.capacity import Capacity
from restante.inbox.publishing.idempotency import KeyedResult, RequestKey, StoredResults
from restante.inbox.publishing.prepare import EventBatch, build_batch, check_publications
from restante.inbox.publishing.publication import Publication, serialize_published
from restante.inbox.publishing.publish import write_batches
from restante.inbox.publishing.recipients import (
    Recipients,
    load_recipients,
    report_addresses_as_given,
)
from restante.permissions.principal import Principal
from restante.storage.group_commit import Postponed, RunSeparately
from restante.storage.transaction import may_wait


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
    batch: EventBatch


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
    stored = idempotency.find_stored(session, [request.key for request in requests if request.key])
    recipients = _load_recipients(session, requests)
    for position, request in enumerate(requests):
        match _prepare(session, request, recipients[request.producer.tenant_id], stored):
            case EventBatch() as batch:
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
) -> EventBatch | PublishResult | RestanteError:
    """Build a request's events. Return the stored result for a repeat, or the error if it is invalid."""
    agent_ids = recipients.resolve(request.addresses)
    try:
        publications = request.build(agent_ids)
        if request.key and (events := idempotency.replay(stored, request.key)) is not None:
            return PublishResult(events, replayed=True)
        check_publications(request.producer, publications)
        with report_addresses_as_given(agent_ids):
            recipients.check(publications)
        return build_batch(session, request.producer, publications, recipients)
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
    capacity = Capacity(session, inboxes, max(request.batch.now for request in requests))
    slow = {}
    for position, _, batch in requests:
        blocked = (new for new in batch.events if new.supersedes or new.recipient_id not in inboxes)
        if event := next(blocked, None):
            slow[position] = Postponed(event.recipient_id)
        elif possibly_full := capacity.reserve_without_counting(batch):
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
