"""Make retries safe, with two kinds of idempotency key.

A publication's `idempotency_key` is unique per producer and recipient. `find_duplicates` looks
these keys up, so that `publish` can return the earlier events.

The `Idempotency-Key` header covers a whole request. Call `replay_or_reserve` first in the
transaction, because the key comes first in the lock order. Call `store_result` after the operation.

Both kinds are stored in the same transaction as the events. A crash or rollback frees the key.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any, Protocol

import orjson
from sqlalchemy import Select, insert, select, update
from sqlalchemy.exc import IntegrityError, OperationalError
from sqlalchemy.orm import Session

from restante.context import context
from restante.errors import IdempotencyInFlight, IdempotencyKeyReused, ValidationFailed
from restante.inbox import rows
from restante.inbox.page_size import CONTENT_COLUMNS
from restante.inbox.publishing.publication import (
    Publication,
    Published,
    enumerate_publications,
    hash_key,
)
from restante.permissions.principal import Principal
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.inbox import idempotency_key, publication_key
from restante.storage.transaction import RetryTransaction, is_lock_conflict, retry_count

KEY_GRACE_PERIOD = timedelta(days=30)
"""How long an idempotency key outlives the retention of its events."""

Duplicates = dict[tuple[bytes, bytes], tuple[bytes, bytes]]
"""The event id and body hash of earlier publications, by recipient id and key hash."""


def find_duplicates(
    session: Session, producer: Principal, publications: Sequence[Publication]
) -> Duplicates:
    """Find earlier publications of this producer with the same idempotency keys.

    Raises:
        ValidationFailed: Two publications use the same key for one recipient.
    """
    seen_keys: set[tuple[bytes, bytes]] = set()
    for index, publication in enumerate_publications(publications):
        if publication.idempotency_key is None:
            continue
        if publication.extra_payloads:
            raise ValueError(
                "A publication with several payloads cannot have an idempotency_key. Publish "
                "each payload separately, with its own key."
            )
        for recipient_id in publication.recipients:
            key_id = (recipient_id, hash_key(publication.idempotency_key))
            if key_id in seen_keys:
                raise ValidationFailed.at(
                    f"/events/{index}/idempotency_key",
                    "is used twice for the same recipient. Give each publication its own key.",
                )
            seen_keys.add(key_id)
    if not seen_keys:
        return {}
    rows = session.connection().execute(
        select(
            publication_key.c.recipient_id,
            publication_key.c.key_hash,
            publication_key.c.event_id,
            publication_key.c.body_hash,
        ).where(
            publication_key.c.producer_id == producer.id,
            publication_key.c.recipient_id.in_(sorted({r for r, _ in seen_keys})),
            publication_key.c.key_hash.in_(sorted({k for _, k in seen_keys})),
        )
    )
    return {(r.recipient_id, r.key_hash): (r.event_id, r.body_hash) for r in rows}


def get_existing(
    session: Session, duplicate: tuple[bytes, bytes], publication: Publication, recipient_id: bytes
) -> Published:
    """Return the earlier event. Raises IdempotencyKeyReused if the body is different."""
    event_id, body_hash = duplicate
    if body_hash != publication.body_hash():
        raise IdempotencyKeyReused(
            f"This idempotency_key was already used for {encode_id(Prefix.EVENT, event_id)}, "
            "which has different content. Use a new key for a new event."
        )
    event = rows.find_event(session, event_id, without=CONTENT_COLUMNS)
    return Published(
        event_id=event_id,
        recipient_id=recipient_id,
        state=event.state,
        sequence_number=event.sequence_number,
        existing=True,
    )


def get_all_existing(
    session: Session, duplicates: Duplicates, publication: Publication
) -> list[Published]:
    """Return the earlier events if every recipient already has this publication, or else nothing."""
    if publication.idempotency_key is None:
        return []
    key_hash = hash_key(publication.idempotency_key)
    if any((r, key_hash) not in duplicates for r in publication.recipients):
        return []
    return [
        get_existing(session, duplicates[r, key_hash], publication, r)
        for r in publication.recipients
    ]


def build_key_row(
    session: Session,
    producer: Principal,
    publication: Publication,
    event: Published,
    available_at: datetime,
) -> dict[str, object]:
    """Build the `publication_key` row that records a publication's idempotency key."""
    return {
        "producer_id": producer.id,
        "recipient_id": event.recipient_id,
        "key_hash": hash_key(publication.idempotency_key or ""),
        "body_hash": publication.body_hash(),
        "event_id": event.event_id,
        "expires_at": available_at + _key_lifetime(session),
    }


def request_hash(method: str, path: str, body: bytes) -> bytes:
    """Return the SHA-256 hash of the method, path and body, which identifies a request."""
    return hashlib.sha256(b"\0".join((method.encode(), path.encode(), body))).digest()


class KeyOwner(Protocol):
    """The owner of idempotency keys: a principal or an operator."""

    @property
    def id(self) -> bytes:
        """The owner's unique id."""


def replay_or_reserve(
    session: Session, principal: KeyOwner, key: str, request_digest: bytes
) -> Any | None:
    """Return the saved result of an earlier request with this key, or reserve the key and return None.

    Raises:
        IdempotencyKeyReused: The key was used for a different request.
        IdempotencyInFlight: The first request with this key is still running.
    """
    # A stored response never changes, so a second try can read it without the lock.
    row = _find(session, principal, key, _SELECT_KEY) if retry_count(session) else None
    if row is None:
        row = _lock(session, principal, key)
    if row is None:
        _reserve(session, principal, key, request_digest)
        return None
    if row.request_hash != request_digest:
        raise IdempotencyKeyReused
    return orjson.loads(row.result_ids)


def store_result(
    session: Session,
    principal: KeyOwner,
    key: str,
    result: Any,
    *,
    latest_at: datetime | None = None,
) -> None:
    """Save a request's result under the key that it reserved.

    Args:
        session: The open transaction.
        principal: The owner of the key.
        key: The value of the `Idempotency-Key` header.
        result: A value that can be serialised as JSON, usually the ids that were created.
        latest_at: When the request's last event becomes available. The key's lifetime starts then.
    """
    values: dict[str, Any] = {"result_ids": orjson.dumps(result)}
    if latest_at is not None:
        values["expires_at"] = latest_at + _key_lifetime(session)
    session.connection().execute(
        update(idempotency_key)
        .where(
            idempotency_key.c.principal_id == principal.id,
            idempotency_key.c.key_hash == hash_key(key),
        )
        .values(values)
    )


def _lock(session: Session, principal: KeyOwner, key: str) -> Any | None:
    try:
        return _find(session, principal, key, _SELECT_KEY.with_for_update(nowait=True))
    except OperationalError as error:
        if not is_lock_conflict(error):
            raise
        # The transaction cannot continue: with innodb_rollback_on_timeout it is already rolled back.
        if _find(session, principal, key, _SELECT_KEY) is None:
            raise IdempotencyInFlight from None
        raise RetryTransaction from None  # The first request has committed, and another retry holds the lock.


def _find(session: Session, principal: KeyOwner, key: str, query: Select[Any]) -> Any | None:
    return (
        session.connection()
        .execute(
            query.where(
                idempotency_key.c.principal_id == principal.id,
                idempotency_key.c.key_hash == hash_key(key),
            )
        )
        .first()
    )


def _reserve(session: Session, principal: KeyOwner, key: str, request_digest: bytes) -> None:
    now = database_now(session)
    try:
        session.connection().execute(
            insert(idempotency_key),
            {
                "principal_id": principal.id,
                "key_hash": hash_key(key),
                "request_hash": request_digest,
                "result_ids": b"null",
                "created_at": now,
                "expires_at": now + _key_lifetime(session),
            },
        )
    except IntegrityError as error:
        raise RetryTransaction from error  # A concurrent request has just reserved the key.


def _key_lifetime(session: Session) -> timedelta:
    return timedelta(seconds=context(session).limits.retention_seconds) + KEY_GRACE_PERIOD


_SELECT_KEY = select(idempotency_key.c.request_hash, idempotency_key.c.result_ids)
