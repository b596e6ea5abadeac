"""Idempotency-Key: a request that is repeated is answered from the ids its first run made.

The key is in the transaction of the rows: only what committed is kept, a crash frees the key.
`replay` comes first in a unit of work (lock order: the key before everything else) and takes the
key, so that the same request meanwhile finds it held; `keep` fills in what the verb has made.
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
from restante.inbox.page_size import CONTENT
from restante.inbox.publishing.publication import Publication, Published, hash_key, numbered
from restante.permissions.principal import Principal
from restante.storage.clock import database_now
from restante.storage.tables.inbox import idempotency_key, publication_key
from restante.storage.transaction import Repeat, attempt, is_held

# MERGED restante/inbox/repeats
# Publications with an idempotency key of their own, unique per producer, recipient and key.

KEPT_LONGER = timedelta(days=30)
"""How long an idempotency key outlives the retention of the events it made."""

Twins = dict[tuple[bytes, bytes], tuple[bytes, bytes]]
"""(recipient, key hash) → (event id, body hash)"""


def find_twins(session: Session, producer: Principal, publications: Sequence[Publication]) -> Twins:
    """Earlier publications with these keys. ValidationFailed where a call names one twice."""
    named: set[tuple[bytes, bytes]] = set()
    for index, publication in numbered(publications):
        if publication.idempotency_key is None:
            continue
        if publication.more:
            raise ValueError("one idempotency_key cannot stand for several messages")
        for recipient_id in publication.recipients:
            name = (recipient_id, hash_key(publication.idempotency_key))
            if name in named:
                raise ValidationFailed.at(
                    f"/events/{index}/idempotency_key",
                    "is named twice for one recipient: give each publication a key of its own",
                )
            named.add(name)
    if not named:
        return {}
    rows = session.connection().execute(
        select(
            publication_key.c.recipient_id,
            publication_key.c.key_hash,
            publication_key.c.event_id,
            publication_key.c.body_hash,
        ).where(
            publication_key.c.producer_id == producer.id,
            publication_key.c.recipient_id.in_(sorted({r for r, _ in named})),
            publication_key.c.key_hash.in_(sorted({k for _, k in named})),
        )
    )
    return {(r.recipient_id, r.key_hash): (r.event_id, r.body_hash) for r in rows}


def existing(
    session: Session, twin: tuple[bytes, bytes], publication: Publication, recipient_id: bytes
) -> Published:
    """The event that was made then, or IdempotencyKeyReused for another body."""
    event_id, body_hash = twin
    if body_hash != publication.body_hash():
        raise IdempotencyKeyReused(
            "This publication's idempotency_key was used with another body: take a new key."
        )
    found = rows.by_event_id(session, event_id, without=CONTENT)
    return Published(
        event_id=event_id,
        recipient_id=recipient_id,
        state=found.state,
        sequence_number=found.sequence_number,
        existing=True,
    )


def all_existing(session: Session, twins: Twins, publication: Publication) -> list[Published]:
    """Return the earlier events if every recipient already has this publication, or else nothing."""
    if publication.idempotency_key is None:
        return []
    key_hash = hash_key(publication.idempotency_key)
    if any((r, key_hash) not in twins for r in publication.recipients):
        return []
    return [existing(session, twins[r, key_hash], publication, r) for r in publication.recipients]


def key_row(
    session: Session,
    producer: Principal,
    publication: Publication,
    event: Published,
    available_at: datetime,
) -> dict[str, object]:
    """The row that makes a publication's key known."""
    kept = timedelta(seconds=context(session).limits.retention_seconds) + KEPT_LONGER
    return {
        "producer_id": producer.id,
        "recipient_id": event.recipient_id,
        "key_hash": hash_key(publication.idempotency_key or ""),
        "body_hash": publication.body_hash(),
        "event_id": event.event_id,
        "expires_at": available_at + kept,
    }


# MERGED restante/inbox/idempotency


def request_hash(method: str, path: str, body: bytes) -> bytes:
    """SHA-256 of method, path and body: what a key stands for."""
    return hashlib.sha256(b"\0".join((method.encode(), path.encode(), body))).digest()


class Identified(Protocol):
    """Whose keys they are: a principal, or an operator."""

    @property
    def id(self) -> bytes:
        """Its id, which nobody else has."""


def replay(session: Session, principal: Identified, key: str, hashed: bytes) -> Any | None:
    """What the first run made (as it was given to `keep`); None where this is it: the key is taken.

    Raises IdempotencyKeyReused for another request, IdempotencyInFlight while the first runs.
    """
    # A stored response never changes, so a second try can read it without the lock.
    row = _find(session, principal, key, _KNOWN) if attempt(session) else None
    if row is None:
        row = _lock(session, principal, key)
    if row is None:
        _take(session, principal, key, hashed)
        return None
    if row.request_hash != hashed:
        raise IdempotencyKeyReused
    return orjson.loads(row.result_ids)


def keep(
    session: Session,
    principal: Identified,
    key: str,
    made: Any,
    *,
    latest_at: datetime | None = None,
) -> None:
    """Keep what a request made, as JSON, until well after `latest_at`, when its last is available."""
    values: dict[str, Any] = {"result_ids": orjson.dumps(made)}
    if latest_at is not None:
        values["expires_at"] = latest_at + _kept(session)
    session.connection().execute(
        update(idempotency_key)
        .where(
            idempotency_key.c.principal_id == principal.id,
            idempotency_key.c.key_hash == hash_key(key),
        )
        .values(values)
    )


def _lock(session: Session, principal: Identified, key: str) -> Any | None:
    try:
        return _find(session, principal, key, _KNOWN.with_for_update(nowait=True))
    except OperationalError as error:
        if not is_held(error):
            raise
        # The transaction cannot continue: with innodb_rollback_on_timeout it is already rolled back.
        if _find(session, principal, key, _KNOWN) is None:
            raise IdempotencyInFlight from None
        raise Repeat from None  # The first request has committed, and another retry holds the lock.


def _find(session: Session, principal: Identified, key: str, known: Select[Any]) -> Any | None:
    return (
        session.connection()
        .execute(
            known.where(
                idempotency_key.c.principal_id == principal.id,
                idempotency_key.c.key_hash == hash_key(key),
            )
        )
        .first()
    )


def _take(session: Session, principal: Identified, key: str, hashed: bytes) -> None:
    now = database_now(session)
    try:
        session.connection().execute(
            insert(idempotency_key),
            {
                "principal_id": principal.id,
                "key_hash": hash_key(key),
                "request_hash": hashed,
                "result_ids": b"null",
                "created_at": now,
                "expires_at": now + _kept(session),
            },
        )
    except IntegrityError as error:
        raise Repeat from error  # the same request, a moment ago: the other one has it


def _kept(session: Session) -> timedelta:
    return timedelta(seconds=context(session).limits.retention_seconds) + KEPT_LONGER


_KNOWN = select(idempotency_key.c.request_hash, idempotency_key.c.result_ids)
