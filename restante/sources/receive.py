"""Verify a delivery and publish it at most once.

`load_verifier` only reads, and the signature is checked after its transaction has ended. Only a
signed request reaches `receive_delivery`, which takes locks and writes.

Lock order: the inboxes, the delivery's keys, the rows that `publish` locks, then the source's count.
Deliveries share some keys, and would deadlock on a new one if its first holder met a locked inbox.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from hashlib import sha256

import orjson
from sqlalchemy.orm import Session

from restante.accounts.projects import load_projects
from restante.errors import NotFound, RecipientRefused, SourceSignatureInvalid
from restante.ids import Prefix, parse_id
from restante.inbox.events.publication import Publication, Published
from restante.inbox.publishing.idempotency import (
    lock_value,
    reserve_if_later,
    reserve_if_unused,
    store_result,
)
from restante.inbox.publishing.publish import publish, write_events
from restante.inbox.publishing.recipients import load_recipients
from restante.inbox.state.append import lock_inboxes
from restante.models.accounts import PrincipalKind
from restante.models.sources import STALE_DETAIL, Outcome, Scheme, Source
from restante.permissions.principal import Principal
from restante.permissions.scopes import ProjectScope, ScopeAction
from restante.sources import loops
from restante.sources.body import DeliveryBody
from restante.sources.counts import add_count
from restante.sources.delivery import UNKNOWN_TYPE, Delivery, hash_facts
from restante.sources.manage import load_receiving_source
from restante.sources.places import Headers
from restante.sources.providers import PROVIDERS
from restante.sources.schemes import SignatureCheck
from restante.sources.secrets import SourceSecrets, derive_hmac_keys
from restante.sources.type_filter import matches
from restante.storage.clock import database_now, to_unix_time
from restante.storage.transaction import RetryTransaction

REPEAT_SECONDS = 300
"""How long a delivery without an ID can be a duplicate of the previous one."""


@dataclass(frozen=True, slots=True)
class SourceVerifier:
    """A source with the HMAC keys that are valid at `now`."""

    source: Source
    keys: Sequence[bytes] = field(repr=False)
    now: datetime

    def start_check(self, headers: Headers) -> SignatureCheck:
        """Start to verify a request. Raises SourceSignatureInvalid if no body can be valid."""
        if not self.keys:
            raise SourceSignatureInvalid(
                "The source has no signing secret yet, so it refuses every delivery. Ask a "
                "tenant admin to set it with `restante source set-secret`, then redeliver. "
                "/docs/how-to/receive-webhooks.md#linear-sentry-pagerduty-and-stripe shows how."
            )
        return SignatureCheck(self.source.scheme, self.source.signature_header, self.keys, headers)


def load_verifier(session: Session, secrets: SourceSecrets, source_id: bytes) -> SourceVerifier:
    """Load a source and its keys, without a lock. Raises NotFound or TenantSuspended."""
    source, now = load_receiving_source(session, source_id), database_now(session)
    valid = secrets.load_valid(session, source_id, now)
    keys = [key for secret in valid for key in derive_hmac_keys(source.scheme, secret)]
    return SourceVerifier(source, keys, now)


def receive_delivery(
    session: Session, source: Source, delivery: Delivery, body: DeliveryBody
) -> tuple[Outcome, list[Published]]:
    """Publish a verified delivery, unless it is a repeat or the source does not want its type.

    The delivery's key is stored in this transaction, so an error leaves it unused.

    Args:
        session: The open transaction.
        source: The source whose secret signed the request.
        delivery: The result of `describe_delivery`.
        body: The request's body.

    Returns:
        The outcome, and the new events.

    Raises:
        NotFound: The source has just been deleted.
        RecipientRefused: None of the recipients has access to the project.
        InboxFull: One of the recipients has no room.
    """
    if is_wanted := _passes_filter(source, delivery, body):
        lock_inboxes(session, [parse_id(Prefix.AGENT, agent) for agent in source.recipients])
    events: list[Published] = []
    detail, at = delivery.type, delivery.changed_at
    supersedes = matches(source.supersede_types, source.scheme, delivery.type, delivery.actions)
    key = delivery.ordering_key if supersedes else None
    if source.scheme is Scheme.HMAC and _has_changed_headers(session, source, delivery, body):
        # It may be a replay, so it must not supersede a delivery or make one a duplicate.
        supersedes, key = False, None
        delivery = replace(
            delivery, signed=False, id=delivery.id and _hash_delivery(delivery, body)
        )
    if delivery.challenge is not None:
        outcome = Outcome.IGNORED
    elif not _reserve_delivery(session, source, delivery, body):
        outcome = Outcome.DUPLICATE
    elif delivery.own_message and not source.include_own_messages:
        outcome, detail = Outcome.IGNORED, delivery.own_message
    elif not is_wanted:
        # The key is kept, or a replay with another X-GitHub-Event header would be published.
        outcome = Outcome.IGNORED
    elif key and at and not reserve_if_later(session, source, f"newest:{key}", at):
        outcome, detail = Outcome.IGNORED, STALE_DETAIL
    else:
        outcome, events = Outcome.ACCEPTED, _publish(session, source, delivery, body, key)
        detail += body.explain_truncation() + loops.NOTES.get(events[0].state, "")
        if supersedes and not key:
            detail += " (supersedes nothing, because it has no ordering key)"
    if not add_count(session, source.id, outcome, detail):
        raise NotFound
    return outcome, events


def _passes_filter(source: Source, delivery: Delivery, body: DeliveryBody) -> bool:
    if body.is_partly_read and delivery.type == source.scheme.type_prefix + UNKNOWN_TYPE:
        return True  # The real type may be a wanted one, and an ignored delivery is lost.
    return matches(source.types or ["*"], source.scheme, delivery.type, delivery.actions)


def _hash_delivery(delivery: Delivery, body: DeliveryBody) -> str:
    values = orjson.dumps([delivery.type, delivery.id, delivery.title])
    return sha256(body.sha256.digest() + values).hexdigest()


def _has_changed_headers(
    session: Session, source: Source, delivery: Delivery, body: DeliveryBody
) -> bool:
    """Return whether the body first came with other headers, which its signature does not cover."""
    if all(p.startswith("/") for p in (source.type_from, source.id_from, source.title_from) if p):
        return False
    key, digest = f"body:{body.sha256.hexdigest()}", _hash_delivery(delivery, body)
    first: str = lock_value(session, source, key) or digest
    store_result(session, source, key, first, latest_at=database_now(session))
    return first != digest


def _reserve_delivery(
    session: Session, source: Source, delivery: Delivery, body: DeliveryBody
) -> bool:
    """Remember a delivery. Returns False if it is a duplicate."""
    provider, body_key = PROVIDERS[source.scheme], f"body:{body.sha256.hexdigest()}"
    keys = [f"id:{delivery.id}"] if delivery.id else []
    if provider.repeats_bodies:
        if not keys:
            return _replace_previous(session, source, _hash_delivery(delivery, body))
    elif provider.hmac_header or not keys:
        # An HMAC covers only the body, so a replay could change an ID in a header.
        keys.insert(0, body_key)
    return all(reserve_if_unused(session, source, key) for key in keys)


def _replace_previous(session: Session, source: Source, digest: str) -> bool:
    """Remember the latest delivery without an ID. Returns False if it repeats the previous one."""
    previous, at = lock_value(session, source, "previous") or (None, 0)
    now = database_now(session)
    if previous == digest and abs(to_unix_time(now) - at) < REPEAT_SECONDS:
        return False
    store_result(session, source, "previous", (digest, to_unix_time(now)), latest_at=now)
    return True


def _publish(
    session: Session, source: Source, delivery: Delivery, body: DeliveryBody, supersedes: str | None
) -> list[Published]:
    publication = Publication(
        recipients=_get_recipients(session, source),
        project=source.project.slug,
        type=delivery.type,
        payload=body.build_payload(),
        title=delivery.title,
        ordering_key=delivery.ordering_key,
        supersedes_key=supersedes,
        facts=hash_facts(source.scheme, delivery, body) if supersedes else None,
    )
    producer = Principal(
        tenant_id=source.tenant_id,
        kind=PrincipalKind.SOURCE,
        id=source.id,
        name=source.name,
        scopes=frozenset({ProjectScope(source.project.slug, ScopeAction.PUBLISH)}),
        projects=load_projects(session, source.tenant_id),
        signed=delivery.signed,
    )
    try:
        if source.allow_loops or delivery.issue is None:
            events = publish(session, producer, [publication])
        else:
            events = loops.publish_unless_looping(session, producer, publication, delivery.issue)
    except RecipientRefused:
        raise RetryTransaction from None  # A recipient has just lost access. The retry skips it.
    write_events(session)
    return events


def _get_recipients(session: Session, source: Source) -> tuple[bytes, ...]:
    """Return the source's recipients that still have the project, or raise RecipientRefused."""
    found = load_recipients(session, source.tenant_id, source.recipients, [source.project.slug])
    agent_ids = found.resolve(source.recipients).values()
    if remaining := tuple(a for a in agent_ids if found.can_receive(a, source.project.slug)):
        return remaining
    raise RecipientRefused(
        f"None of the source's recipients has access to the project {source.project.slug}. Grant the "
        "project to one of them, or change the recipients. Then redeliver the webhook.",
        recipients=sorted(source.recipients),
    )
