"""Validate publications and turn them into events. Nothing here writes or locks."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from sqlalchemy.orm import Session

from restante.ids import new_ids
from restante.inbox.events import retries
from restante.inbox.events.delays import validate_times
from restante.inbox.events.failures import Failure
from restante.inbox.events.publication import (
    NewEvent,
    Publication,
    Published,
)
from restante.inbox.publishing import idempotency, provenance
from restante.inbox.publishing.hops import Parents, check_hops, load_parents
from restante.inbox.publishing.recipients import Recipients, authorize_project
from restante.inbox.state.capacity import Arrival
from restante.lifecycle import State
from restante.models.accounts import PrincipalKind
from restante.permissions.principal import Principal


class CorrelationRow(NamedTuple):
    """An event's place in a conversation. Only a follow-up has a `root_id` (see `follow_ups`)."""

    tenant_id: bytes
    correlation_hash: bytes
    event_id: bytes
    root_id: bytes | None


@dataclass(slots=True)
class EventBatch:
    """The validated events of one request or one call to `publish`, before they are written.

    Attributes:
        now: The database's time. Events that become available later are scheduled.
        published: One result for each message and recipient, including duplicates of earlier events.
        events: The new events.
        key_rows: The rows for `publication_key`.
        correlations: The rows for `event_correlation`.
        loops: The new events that are beyond `max_hops`, each with its failure.
    """

    tenant_id: bytes
    recipients: Recipients
    now: datetime
    published: list[Published] = field(default_factory=list)
    events: list[NewEvent] = field(default_factory=list)
    key_rows: list[idempotency.PublicationKeyRow] = field(default_factory=list)
    correlations: list[CorrelationRow] = field(default_factory=list)
    loops: list[tuple[NewEvent, Failure]] = field(default_factory=list)

    @property
    def arrival(self) -> Arrival:
        """The events and their limits, for `Capacity`."""
        recipients = self.recipients
        return Arrival(self.events, self.tenant_id, recipients.tenant_limit, recipients.limits)


def check_publications(
    producer: Principal, publications: Sequence[Publication], server_type: str | None = None
) -> None:
    """Run the checks that need no query: the producer's scopes, and reserved event types."""
    slugs: set[str] = set()
    for index, publication in enumerate(publications):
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
    duplicates = idempotency.load_duplicates(session, producer, publications)
    unwritten = [event for batch in earlier for event in batch.events]
    provenance.check_corrections(session, producer, publications, unwritten)
    parents = load_parents(session, producer, publications, settled, unwritten)
    batch = EventBatch(
        producer.tenant_id, recipients, earlier[0].now if earlier else recipients.now
    )
    event_ids = new_ids(sum(len(each.recipients) for each in publications))
    builder = _EventBuilder(session, producer, parents, batch, iter(event_ids))
    for index, publication in enumerate(publications):
        existing = idempotency.match_duplicates(duplicates, publication)
        if existing and len(existing) == len(publication.recipients):
            # Do not validate a retry: its times were valid originally, but may have passed by now.
            batch.published += existing.values()
        else:
            builder.add(publication, existing, f"/events/{index}")
    return batch


@dataclass(slots=True)
class _EventBuilder:
    """Adds the events of one producer's publications to a batch."""

    session: Session
    producer: Principal
    parents: Parents
    batch: EventBatch
    event_ids: Iterator[bytes]
    envelopes: dict[object, bytes] = field(default_factory=dict)

    def add(
        self, publication: Publication, existing: Mapping[bytes, Published], pointer: str
    ) -> None:
        """Add one event for each recipient, unless the recipient has an `existing` one."""
        batch, project = self.batch, self.producer.projects[publication.project]
        available_at, expires_at = validate_times(self.session, publication, batch.now, pointer)
        state = State.SCHEDULED if available_at > batch.now else State.CLAIMABLE
        hops, parent_id = self.parents.count_hops(publication)
        if loop := check_hops(hops, project, publication.loop_message):
            state, available_at = State.QUARANTINED, batch.now
        max_attempts, backoff = retries.choose_policy(
            self.session, project, publication.max_attempts, publication.backoff
        )
        envelope = self._get_envelope(publication, hops)
        options = publication.options(backoff, parent_id)
        key_hash, supersedes = publication.key_hash(), publication.supersedes_hash(self.producer)
        events = []
        for recipient_id in publication.recipients:
            if recipient_id in existing:
                batch.published.append(existing[recipient_id])
                continue
            published = Published(next(self.event_ids), recipient_id, state)
            event = NewEvent(
                event_id=published.event_id,
                recipient_id=recipient_id,
                project_id=project.id,
                rank=-publication.priority,
                max_attempts=max_attempts,
                key_hash=key_hash,
                available_at=available_at,
                expires_at=expires_at,
                envelope=envelope,
                options=options,
                payload=publication.payload,
                published=published,
                supersedes=supersedes,
                is_assignment=publication.type == provenance.WORK_ASSIGNMENT,
                quarantined=loop is not None,
                has_task=publication.type == provenance.A2A_REQUEST,
            )
            batch.published.append(published)
            events.append(event)
        batch.events += events
        if loop:
            batch.loops += [(event, loop) for event in events]
        self._add_lookup_rows(publication, events)

    def _get_envelope(self, publication: Publication, hops: int) -> bytes:
        """Serialise each distinct envelope once, because a batch's messages often share one."""
        key = publication.envelope_key()
        if key not in self.envelopes:
            self.envelopes[key] = publication.envelope(self.producer, self.batch.now, hops)
        return self.envelopes[key]

    def _add_lookup_rows(self, publication: Publication, events: Sequence[NewEvent]) -> None:
        """Add the rows that find the events by idempotency key and by conversation."""
        if publication.idempotency_key:
            key_rows = idempotency.build_key_rows(self.session, self.producer, publication, events)
            self.batch.key_rows += key_rows
        for key_hash, root_id in self.parents.list_correlations(publication):
            for event in events:
                row = CorrelationRow(self.batch.tenant_id, key_hash, event.event_id, root_id)
                self.batch.correlations.append(row)
