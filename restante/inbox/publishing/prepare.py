"""Validate publications and turn them into events. Nothing here writes or locks."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import product
from typing import Any

from sqlalchemy.orm import Session

from restante.context import context
from restante.cooperation import checkpoint
from restante.inbox import provenance
from restante.inbox.delays import validate_times
from restante.inbox.failures import Failure
from restante.inbox.publishing import idempotency
from restante.inbox.publishing.hops import check_hops, find_parents
from restante.inbox.publishing.publication import (
    NewEvent,
    Publication,
    Published,
    enumerate_publications,
    hash_key,
)
from restante.inbox.publishing.recipients import Recipients, authorize_project
from restante.lifecycle import State
from restante.permissions.principal import Principal, PrincipalKind
from restante.storage.ids import new_ids


@dataclass(slots=True)
class EventBatch:
    """The validated events of one request or one call to `publish`, before they are written.

    Attributes:
        now: The database's time. Events that become available later are scheduled.
        published: One result for each message and recipient, including duplicates of earlier events.
        events: The new events.
        key_rows: The rows for `publication_key`.
        correlation_rows: The rows for `event_correlation`.
        loops: The new events that are beyond `max_hops`, each with its failure.
    """

    tenant_id: bytes
    recipients: Recipients
    now: datetime
    published: list[Published] = field(default_factory=list)
    events: list[NewEvent] = field(default_factory=list)
    key_rows: list[tuple[Any, ...]] = field(default_factory=list)
    correlation_rows: list[tuple[bytes, bytes, bytes, bytes | None]] = field(default_factory=list)
    loops: list[tuple[NewEvent, Failure]] = field(default_factory=list)


def check_publications(
    producer: Principal, publications: Sequence[Publication], server_type: str | None = None
) -> None:
    """Run the checks that need no query: the producer's scopes, and reserved event types."""
    slugs: set[str] = set()
    for index, publication in enumerate_publications(publications):
        if publication.project not in slugs:
            authorize_project(producer, publication, f"/events/{index}")
            slugs.add(publication.project)
    # A source cannot change a provider's payload, and its event types have the provider's prefix.
    if producer.kind is not PrincipalKind.SOURCE:
        provenance.check_types(publications, server_type=server_type)


def build_batch(
    session: Session,
    producer: Principal,
    publications: Sequence[Publication],
    recipients: Recipients,
    earlier: Sequence[EventBatch] = (),
    settled: Collection[bytes] = (),
) -> EventBatch:
    """Build the events of publications that passed `check_publications` and `Recipients.check`.

    Args:
        session: The open transaction. Only `idempotency_key`, `corrects` and parents need queries.
        producer: The service or agent that publishes.
        publications: The messages.
        recipients: The lookup of their recipients.
        earlier: The unwritten batches of this transaction. All batches use the time of the first.
        settled: The ids of the events that the same turn settles.

    Raises:
        ValidationFailed: A time is out of range, or `corrects` names no event of this producer.
        IdempotencyKeyReused: An idempotency key was used before with a different body.
    """
    duplicates = idempotency.find_duplicates(session, producer, publications)
    unwritten = [event for batch in earlier for event in batch.events]
    provenance.check_corrections(session, producer, publications, unwritten)
    parents = find_parents(session, producer, publications, settled, unwritten)
    batch = EventBatch(producer.tenant_id, recipients, (earlier[0] if earlier else recipients).now)
    ids = iter(new_ids(sum(len(p.recipients) * (1 + len(p.extra_payloads)) for p in publications)))
    now, default_max_attempts = batch.now, context(session).limits.max_attempts
    published, events = batch.published, batch.events
    previous_envelope_key: tuple[object, ...] = ()
    envelope = b""
    for index, publication in enumerate_publications(publications):
        checkpoint()
        # Check for a retry first: its times were valid originally, but may have passed by now.
        if duplicates and (
            existing := idempotency.get_all_existing(session, duplicates, publication)
        ):
            published += existing
            continue
        available_at, expires_at = validate_times(session, publication, now, f"/events/{index}")
        state = State.SCHEDULED if available_at > now else State.CLAIMABLE
        project = producer.projects[publication.project]
        hops, parent_id = parents.count_hops(publication)
        if (loop := check_hops(hops, project)) is not None:
            state, available_at = State.QUARANTINED, now
        envelope_key = publication.envelope_key()
        # Consecutive publications often share an envelope.
        if envelope_key != previous_envelope_key:
            previous_envelope_key = envelope_key
            envelope = publication.envelope(producer, now, hops)
        options = publication.options(parent_id)
        key_hash, idempotency_key = publication.key_hash(), publication.idempotency_key
        correlations = parents.list_correlations(publication)
        supersedes_hash = publication.supersedes_hash(producer)
        max_attempts = publication.max_attempts or default_max_attempts
        claim_only = publication.type == provenance.WORK_ASSIGNMENT
        has_task = publication.type == provenance.A2A_REQUEST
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
                    project.id,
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
                    loop is not None,
                    has_task,
                )
            )
            if loop is not None:
                batch.loops.append((events[-1], loop))
            if idempotency_key:
                batch.key_rows.append(
                    idempotency.build_key_row(session, producer, publication, event, available_at)
                )
            for correlation_hash, root_id in correlations:
                batch.correlation_rows.append(
                    (producer.tenant_id, correlation_hash, event.event_id, root_id)
                )
    return batch
