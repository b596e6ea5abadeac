"""Serve a group of publish requests with one set of statements (see `storage.group_commit`).

A group takes these steps, however many requests it has: read the `Idempotency-Key` rows, look up
the recipients, lock the inboxes, insert the events and store the results under their keys.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from sqlalchemy.orm import Session

from restante.errors import RecipientRefused, RestanteError
from restante.inbox.publishing import capacity, idempotency
from restante.inbox.publishing.append import LockedInboxRow, lock_inboxes
from restante.inbox.publishing.growth import measure_growth
from restante.inbox.publishing.idempotency import RequestKey
from restante.inbox.publishing.prepare import EventBatch, build_batch, check_publications
from restante.inbox.publishing.publication import Publication, serialize_published
from restante.inbox.publishing.publish import write_batches
from restante.inbox.publishing.recipients import Recipients, load_recipients, restate_addresses
from restante.permissions.principal import Principal
from restante.storage.group_commit import Postponed, RunSeparately
from restante.storage.tables.stats import ALL_PROJECTS_ID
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


PublishOutcome = PublishResult | RestanteError | Postponed


def publish_requests(session: Session, requests: Sequence[PublishRequest]) -> list[PublishOutcome]:
    """Publish the events of each request, and return each request's result or error.

    A request is postponed if it would have to wait, and the transaction may not.

    Raises:
        IdempotencyInFlight: The first request with one of the keys is still running.
        InboxFull: An inbox or a tenant has no room for the events of all requests together.
        RunSeparately: Two of the requests have the same idempotency key.
    """
    stored = idempotency.find_stored(session, [r.key for r in requests if r.key is not None])
    recipients = _load_recipients(session, requests)
    outcomes: dict[int, PublishOutcome] = {}
    batches: dict[int, EventBatch] = {}
    for index, request in enumerate(requests):
        try:
            prepared = _prepare(session, request, recipients[request.producer.tenant_id], stored)
        except RestanteError as error:
            outcomes[index] = error
            continue
        if isinstance(prepared, EventBatch):
            batches[index] = prepared
        else:
            outcomes[index] = prepared
    keys = {i: key for i in batches if (key := requests[i].key) is not None}
    _require_distinct([key[:2] for key in keys.values()])
    _require_distinct([row[:3] for batch in batches.values() for row in batch.key_rows])

    waits = may_wait(session)
    if waits:  # Reserve the keys, so that a repeat gets 409 instead of waiting too.
        idempotency.reserve(session, list(keys.values()))
    recipient_ids = {event.recipient_id for batch in batches.values() for event in batch.events}
    inboxes = lock_inboxes(session, recipient_ids, skip_locked=not waits) if recipient_ids else {}
    if not waits:
        outcomes |= _postpone(session, batches, inboxes)
        batches = {index: batch for index, batch in batches.items() if index not in outcomes}
    if batches:
        write_batches(session, list(batches.values()), inboxes)

    results = []
    for index, batch in batches.items():
        outcomes[index] = result = PublishResult(serialize_published(batch.published))
        if index in keys:
            last_available_at = max([e.available_at for e in batch.events], default=batch.now)
            results.append((keys[index], result.events, batch.now, last_available_at))
    idempotency.store_results(session, results, reserved=waits)
    return [outcomes[index] for index in range(len(requests))]


def _load_recipients(
    session: Session, requests: Sequence[PublishRequest]
) -> dict[bytes, Recipients]:
    """Look up the agents that the requests address, by tenant id."""
    addresses: dict[bytes, set[str]] = defaultdict(set)
    slugs: dict[bytes, set[str]] = defaultdict(set)
    for request in requests:
        addresses[request.producer.tenant_id].update(request.addresses)
        slugs[request.producer.tenant_id].update(request.slugs)
    return {t: load_recipients(session, t, addresses[t], slugs[t]) for t in addresses}


def _prepare(
    session: Session,
    request: PublishRequest,
    recipients: Recipients,
    stored: idempotency.StoredResults,
) -> EventBatch | PublishResult:
    """Validate a request and build its events, or return the stored result of a repeat."""
    agent_ids = recipients.resolve(request.addresses)
    publications = request.build(agent_ids)
    if request.key is not None and (events := idempotency.replay(stored, request.key)) is not None:
        return PublishResult(events, replayed=True)
    check_publications(request.producer, publications)
    try:
        recipients.check(publications)
    except RecipientRefused as error:
        raise restate_addresses(error, agent_ids) from None
    batch = build_batch(session, request.producer, publications, recipients)
    measure_growth(batch).check(session)
    return batch


def _require_distinct(keys: Sequence[tuple[bytes, ...]]) -> None:
    if len(set(keys)) < len(keys):
        raise RunSeparately


def _postpone(
    session: Session, batches: Mapping[int, EventBatch], inboxes: Mapping[bytes, LockedInboxRow]
) -> dict[int, Postponed]:
    """Find the batches that would hold up the group.

    Such a batch has an inbox that is locked, an inbox or a tenant that must be counted because it
    may be full, or it supersedes events, which other transactions may have locked.
    """
    postponed = {}
    # By inbox id and project id, or by tenant id and ALL_PROJECTS_ID. A locked inbox has no room.
    room: dict[tuple[bytes, bytes], int] = {}
    for index, batch in batches.items():
        needed = Counter([(event.recipient_id, event.project_id) for event in batch.events])
        for r, project_id in needed.keys() - room.keys():
            if r in inboxes:
                bound = capacity.get_pending_bound(session, inboxes[r], project_id, batch.now)
                room[r, project_id] = batch.recipients.limits[r] - bound
        tenant_id, limit = batch.tenant_id, batch.recipients.tenant_limit
        if limit is not None and batch.events:
            needed[tenant_id, ALL_PROJECTS_ID] = len(batch.events)
            if (tenant_id, ALL_PROJECTS_ID) not in room:
                room[tenant_id, ALL_PROJECTS_ID] = capacity.estimate_tenant_room(
                    session, tenant_id, limit, batch.now
                )
        blocking = [key[0] for key, count in needed.items() if count > room.get(key, 0)]
        blocking += [event.recipient_id for event in batch.events if event.supersedes]
        if blocking:
            postponed[index] = Postponed(blocking[0])
        else:
            room |= {key: room[key] - count for key, count in needed.items()}
    return postponed
