"""Make retries safe, with two kinds of idempotency key.

A publication's `idempotency_key` is unique per producer and recipient. `load_duplicates` looks
these keys up, so that `publish` can return the earlier events.

The `Idempotency-Key` header covers a whole request. Call `replay_or_reserve` first in the
transaction, because the key comes first in the lock order. Call `store_result` after the operation.
A group of publish requests uses their set-based forms: `look_up`, `reserve` and `store_results`.

Both kinds are stored in the same transaction as the events. A crash or rollback frees the key.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import Any, NamedTuple, Protocol

import orjson
from sqlalchemy import bindparam, delete, select, update
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import Session

from restante.context import context
from restante.errors import IdempotencyInFlight, IdempotencyKeyReused, ValidationFailed
from restante.inbox.events import lookup
from restante.inbox.events.lookup import StoredRow
from restante.inbox.events.publication import (
    NewEvent,
    Publication,
    Published,
    hash_key,
)
from restante.lifecycle import State
from restante.models.inbox import IdempotencyKey, PublicationKey
from restante.permissions.principal import Principal
from restante.storage.clock import database_now
from restante.storage.key_list import select_by_keys
from restante.storage.loading import change_rows
from restante.storage.mysql.oceanbase import check_no_pending_insert
from restante.storage.statements import BulkInsert, CompiledStatement
from restante.storage.transaction import RetryTransaction, is_lock_conflict, is_retry, may_wait

KEY_GRACE_PERIOD = timedelta(days=30)
"""How long an idempotency key outlives the retention of its events."""


class PublicationKeyRow(NamedTuple):
    """A publication's `idempotency_key` for one recipient, and the event that it created."""

    producer_id: bytes
    recipient_id: bytes
    key_hash: bytes
    body_hash: bytes
    event_id: bytes
    expires_at: datetime


class Duplicate(NamedTuple):
    """An earlier publication's `body_hash`, and its event with the current state."""

    body_hash: bytes
    event: Published


Duplicates = Mapping[tuple[bytes, bytes], Duplicate]
"""Earlier publications, by recipient id and key hash."""


def load_duplicates(
    session: Session, producer: Principal, publications: Sequence[Publication]
) -> Duplicates:
    """Find earlier publications of this producer with the same idempotency keys.

    Raises:
        ValidationFailed: Two publications use the same key for one recipient.
    """
    hashes: dict[bytes, set[bytes]] = defaultdict(set)
    for index, publication in enumerate(publications):
        if publication.idempotency_key is None:
            continue
        key_hash = hash_key(publication.idempotency_key)
        for recipient_id in publication.recipients:
            if key_hash in hashes[recipient_id]:
                raise ValidationFailed.at(
                    f"/events/{index}/idempotency_key",
                    "is used twice for the same recipient. Give each publication its own key.",
                )
            hashes[recipient_id].add(key_hash)
    wanted = [(producer.id, to, key_hash) for to in hashes for key_hash in hashes[to]]
    if not (found := _FIND_PUBLICATION_KEYS.rows_for_keys(session, wanted)):
        return {}
    events = lookup.load_events(session, [row.event_id for row in found], StoredRow)
    duplicates = {}
    for row in found:
        event = Published(row.event_id, row.recipient_id, State.CLAIMABLE, existing=True)
        if stored := events.get(row.event_id):  # A key can outlive a short archive period.
            event.state, event.sequence_number = stored.state, stored.sequence_number
        duplicates[row.recipient_id, row.key_hash] = Duplicate(row.body_hash, event)
    return duplicates


def match_duplicates(duplicates: Duplicates, publication: Publication) -> dict[bytes, Published]:
    """Return the events that an earlier attempt of a publication created, by recipient id.

    Raises:
        IdempotencyKeyReused: The earlier publication had a different body.
    """
    if publication.idempotency_key is None or not duplicates:
        return {}
    key_hash, body_hash = hash_key(publication.idempotency_key), publication.body_hash()
    existing = {}
    for recipient_id in publication.recipients:
        if (earlier := duplicates.get((recipient_id, key_hash))) is None:
            continue
        if earlier.body_hash != body_hash:
            raise IdempotencyKeyReused(
                f"This idempotency_key was already used for {earlier.event.public_id}, "
                "which has different content. Use a new key for a new event."
            )
        existing[recipient_id] = earlier.event
    return existing


def build_key_rows(
    session: Session, producer: Principal, publication: Publication, events: Sequence[NewEvent]
) -> list[PublicationKeyRow]:
    """Build the rows for `insert_keys` that record a publication's idempotency key."""
    hashes = hash_key(publication.idempotency_key or ""), publication.body_hash()
    keep = _key_lifetime(session)
    return [
        PublicationKeyRow(producer.id, e.recipient_id, *hashes, e.event_id, e.available_at + keep)
        for e in events
    ]


def insert_keys(session: Session, key_rows: Sequence[PublicationKeyRow]) -> None:
    """Record publications' keys. Raises RetryTransaction if a concurrent request has used one."""
    _INSERT_PUBLICATION_KEYS.run_or_retry(session, key_rows)


def request_hash(method: str, path: str, body: bytes) -> bytes:
    """Return the SHA-256 hash of the method, path and body, which identifies a request."""
    return hashlib.sha256(b"\0".join((method.encode(), path.encode(), body))).digest()


class KeyOwner(Protocol):
    """The owner of idempotency keys: a principal, a member or a source."""

    @property
    def id(self) -> bytes:
        """The owner's unique id."""


class RequestKey(NamedTuple):
    """An `Idempotency-Key` with its owner, and the `request_hash` of the request that sent it."""

    principal_id: bytes
    key_hash: bytes
    request_hash: bytes


class StoredResultRow(NamedTuple):
    """The result of the first request with a key, as JSON."""

    principal_id: bytes
    key_hash: bytes
    request_hash: bytes
    result_ids: bytes


class KeyedResult(NamedTuple):
    """A result to store under a key. See `store_result` for `value` and `latest_at`."""

    key: RequestKey
    value: Any
    now: datetime
    latest_at: datetime


StoredResults = Mapping[tuple[bytes, bytes], StoredResultRow]
"""Stored results by principal id and key hash."""


def replay_or_reserve(
    session: Session, principal: KeyOwner, key: str, request_digest: bytes
) -> Any | None:
    """Return the saved result of an earlier request with this key, or reserve the key and return None.

    Raises:
        IdempotencyKeyReused: The key was used for a different request.
        IdempotencyInFlight: The first request with this key is still running.
    """
    request_key = RequestKey(principal.id, hash_key(key), request_digest)
    if stored := load_stored(session, [request_key]):
        return replay(stored, request_key)
    reserve(session, [request_key])
    return None


def reserve_if_unused(session: Session, owner: KeyOwner, key: str) -> bool:
    """Reserve a key that has no result to replay. Returns False if it was used before.

    Unlike `replay_or_reserve`, this waits for a running transaction that has reserved the key. If
    that one commits, RetryTransaction is raised and the retry returns False.
    """
    key_hash = hash_key(key)
    if _FIND.rows(session, {"principal": owner.id, "hashes": [key_hash]}):
        return False
    reserve(session, [RequestKey(owner.id, key_hash, key_hash)])
    return True


def reserve_if_later(session: Session, owner: KeyOwner, key: str, at: datetime) -> bool:
    """Reserve a key for the time `at`. Returns False if it has a later time."""
    row = IdempotencyKey
    wanted = [row.principal_id == owner.id, row.key_hash == hash_key(key)]
    if not reserve_if_unused(session, owner, key):
        wanted.append(row.created_at <= at)
    values = {"created_at": at, "expires_at": database_now(session) + _key_lifetime(session)}
    return bool(change_rows(session, update(IdempotencyKey).where(*wanted).values(values)))


def lock_value(session: Session, owner: KeyOwner, key: str) -> Any | None:
    """Lock a key whose value changes, and return what `store_result` last saved, or None."""
    if reserve_if_unused(session, owner, key):
        return None
    value = select(IdempotencyKey.result_ids).filter_by(
        principal_id=owner.id, key_hash=hash_key(key)
    )
    return orjson.loads(session.scalar(value.with_for_update()) or b"null")


def delete_key(session: Session, owner: KeyOwner, key: str) -> None:
    """Free a key that this transaction has reserved or locked."""
    session.execute(delete(IdempotencyKey).filter_by(principal_id=owner.id, key_hash=hash_key(key)))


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
    _update(session, principal.id, hash_key(key), result, latest_at)


def load_stored(session: Session, keys: Sequence[RequestKey]) -> StoredResults:
    """Return the stored results of those keys that were used before, without waiting.

    Raises:
        IdempotencyInFlight: The first request with one of the keys is still running.
    """
    queries = _build_queries(keys)
    wanted = sum(len(query["hashes"]) for query in queries)

    def find(statement: CompiledStatement[StoredResultRow]) -> StoredResults:
        found = statement.rows_for_each(session, queries)
        return _index_by_key(row for rows in found for row in rows)

    # A stored result never changes, so a retry can read it without the lock.
    if is_retry(session) and len(stored := find(_FIND)) == wanted:
        return stored
    try:
        _check_not_reserved(session, keys)
        return find(_LOCK)
    except OperationalError as error:
        if not is_lock_conflict(error):
            raise
        # The transaction cannot continue: with innodb_rollback_on_timeout it is already rolled back.
        if len(find(_FIND)) < wanted:
            raise IdempotencyInFlight from None
        raise RetryTransaction from None  # The first request has committed. A repeat has the lock.


@contextmanager
def look_up(session: Session, keys: Sequence[RequestKey]) -> Iterator[StoredResults]:
    """Do the work of `load_stored` in the block's first round trip. Read the results after the block.

    A key that is in use makes the transaction run again. It may then wait, and calls `load_stored`.
    """
    if may_wait(session) or not keys:
        yield load_stored(session, keys)
        return
    stored: dict[tuple[bytes, bytes], StoredResultRow] = {}
    for query in _build_queries(keys):
        _LOCK.defer_read(session, query, lambda found: stored.update(_index_by_key(found)))
    try:
        _check_not_reserved(session, keys)
        yield stored
        session.connection()  # This sends the lookup if the block ran no query.
    except OperationalError as error:
        if is_lock_conflict(error):
            raise RetryTransaction from None
        raise


def _check_not_reserved(session: Session, keys: Sequence[RequestKey]) -> None:
    """Raise a lock conflict for a running request's key, on a database where `_LOCK` misses it."""
    check_no_pending_insert(session, IdempotencyKey, [key._asdict() for key in keys])


def _build_queries(keys: Sequence[RequestKey]) -> list[dict[str, Any]]:
    hashes: dict[bytes, set[bytes]] = defaultdict(set)
    for key in keys:
        hashes[key.principal_id].add(key.key_hash)
    return [{"principal": owner, "hashes": sorted(hashes[owner])} for owner in hashes]


def _index_by_key(found: Iterable[StoredResultRow]) -> StoredResults:
    return {(row.principal_id, row.key_hash): row for row in found}


def replay(stored: StoredResults, key: RequestKey) -> Any | None:
    """Return a key's stored result or None. Raises IdempotencyKeyReused for a different request."""
    row = stored.get((key.principal_id, key.key_hash))
    if row is not None and row.request_hash != key.request_hash:
        raise IdempotencyKeyReused
    return None if row is None else orjson.loads(row.result_ids)


def reserve(session: Session, keys: Sequence[RequestKey]) -> None:
    """Insert new keys without a result. Raises RetryTransaction if another request was first."""
    if keys:
        now = database_now(session)
        _insert(session, [KeyedResult(key, None, now, now) for key in sorted(keys)])


def store_results(session: Session, results: Sequence[KeyedResult], *, reserved: bool) -> None:
    """Save results. Keys that are not `reserved` are inserted, which can fail like `reserve`."""
    if reserved:
        for key, value, _, latest_at in results:
            _update(session, key.principal_id, key.key_hash, value, latest_at)
    else:
        _insert(session, results)


def _insert(session: Session, results: Sequence[KeyedResult]) -> None:
    key_rows = [
        (*key, orjson.dumps(value), now, latest_at + _key_lifetime(session))
        for key, value, now, latest_at in results
    ]
    _INSERT_REQUEST_KEYS.run_or_retry(session, key_rows)


def _update(
    session: Session, principal_id: bytes, key_hash: bytes, result: Any, latest_at: datetime | None
) -> None:
    values: dict[str, Any] = {"result_ids": orjson.dumps(result)}
    if latest_at is not None:
        values["expires_at"] = latest_at + _key_lifetime(session)
    session.execute(
        update(IdempotencyKey)
        .filter_by(principal_id=principal_id, key_hash=key_hash)
        .values(values)
    )


def _key_lifetime(session: Session) -> timedelta:
    return timedelta(seconds=context(session).limits.retention_seconds) + KEY_GRACE_PERIOD


_SELECT_KEYS = (
    select(*(IdempotencyKey.__table__.c[name] for name in StoredResultRow._fields))
    .with_hint(IdempotencyKey, "FORCE INDEX (PRIMARY)", "mysql")
    .where(
        IdempotencyKey.principal_id == bindparam("principal"),
        IdempotencyKey.key_hash.in_(bindparam("hashes", expanding=True)),
    )
)
_FIND = CompiledStatement(_SELECT_KEYS, StoredResultRow)
_LOCK = CompiledStatement(_SELECT_KEYS.with_for_update(nowait=True), StoredResultRow)
_INSERT_REQUEST_KEYS = BulkInsert(
    IdempotencyKey, *StoredResultRow._fields, "created_at", "expires_at"
)
_FIND_PUBLICATION_KEYS = CompiledStatement(
    select_by_keys(
        (PublicationKey.producer_id, PublicationKey.recipient_id, PublicationKey.key_hash),
        *PublicationKey.__table__.c[PublicationKeyRow._fields],
    ),
    PublicationKeyRow,
)
_INSERT_PUBLICATION_KEYS = BulkInsert(PublicationKey, *PublicationKeyRow._fields)
