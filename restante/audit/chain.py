"""Append audit entries to a hash chain.

Each entry includes the hash of the previous one, so changing or deleting an entry is detectable. An
attacker with write access to the database could still rewrite a whole chain. To detect that, store
the final hash that `audit verify` prints somewhere else and compare it later.
"""

from __future__ import annotations

import hashlib
import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Any

from sqlalchemy import RowMapping, bindparam, insert, select, update
from sqlalchemy.orm import Session

from restante.audit.entries import Action, AuditContext, AuditOutcome, NewAuditEntry
from restante.context import context
from restante.ids import Prefix, encode_id, is_self_test, new_id
from restante.models.audit import AuditChain, AuditEntry
from restante.storage import transaction
from restante.storage.clock import database_now

PLATFORM_CHAIN_ID = bytes(16)
"""The id of the chain for entries that belong to no tenant."""

GENESIS_HASH = bytes(32)
"""The `previous_hash` of a chain's first entry."""

_PENDING_ENTRIES: transaction.TransactionLocal[list[NewAuditEntry]] = transaction.TransactionLocal()


def record(
    session: Session,
    tenant_id: bytes | None,
    audit: AuditContext,
    action: Action,
    target: str | None = None,
    *,
    reason: str | None = None,
    outcome: AuditOutcome = AuditOutcome.DONE,
) -> None:
    """Audit an action in the session's transaction. `NewAuditEntry` describes the arguments."""
    record_entry(session, NewAuditEntry(tenant_id, audit, action, target, outcome, reason))


def record_refusal(
    session: Session,
    tenant_id: bytes | None,
    audit: AuditContext,
    action: Action,
    target: str | None = None,
    *,
    reason: str,
) -> None:
    """Audit an action that was refused. The caller must still commit the transaction."""
    record(session, tenant_id, audit, action, target, reason=reason, outcome=AuditOutcome.REFUSED)


def record_entry(session: Session, entry: NewAuditEntry) -> None:
    """Add an entry that commits or rolls back together with the session's transaction.

    It is written by its very last statements. Every audited change in a tenant needs the chain's
    row, so its lock is held only for the duration of the commit. A web process holds back repeated
    entries, and `restante.audit.repeats` summarizes them.
    """
    _PENDING_ENTRIES.setdefault(session, []).append(entry)
    transaction.before_commit_last(session, _write_pending)


def lock_platform_chain(session: Session) -> None:
    """Wait for other audited changes that belong to no tenant, and block them until the commit.

    This makes it safe to check for a row and then insert it, where no unique index applies. Audit
    chains come last in the lock order, so the caller may only read and insert afterwards.
    """
    _lock_chain(session, PLATFORM_CHAIN_ID)


def entry_hash(row: Mapping[str, Any] | RowMapping) -> bytes:
    """Return the SHA-256 of the canonical JSON of an entry's columns, including `previous_hash`."""
    fields = {name: _to_json_value(row[name]) for name in _HASHED_COLUMNS}
    canonical = json.dumps(fields, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    return hashlib.sha256(canonical.encode()).digest()


def _write_pending(session: Session) -> None:
    repeats, entries = context(session).audit_repeats, []
    for entry in _PENDING_ENTRIES.pop(session) or ():
        if written := repeats is None or not repeats.is_repeat(entry):
            entries.append(entry)
        if repeats is not None:
            transaction.after_commit(session, partial(repeats.count, entry, written=written))
    append_entries(session, entries)


def append_entries(session: Session, entries: Sequence[NewAuditEntry]) -> None:
    """Lock the chains and write all of the entries now. Operations use `record` instead."""
    chains: defaultdict[bytes, list[NewAuditEntry]] = defaultdict(list)
    for entry in entries:
        if not is_self_test(entry.tenant_id):
            chains[entry.tenant_id or PLATFORM_CHAIN_ID].append(entry)
    for chain_id in sorted(chains):
        _append(session, chain_id, chains[chain_id])


def _append(session: Session, chain_id: bytes, entries: Sequence[NewAuditEntry]) -> None:
    if (end := _lock_chain(session, chain_id)) is None:
        return
    number, previous = end
    now = database_now(session)  # Read after locking, so that timestamps ascend with entry numbers.
    rows = []
    for entry in entries:
        number += 1
        row = _build_row(chain_id, number, previous, now, entry)
        previous = row["entry_hash"]
        rows.append(row)
    session.execute(_APPEND, rows)
    session.execute(
        _UPDATE_CHAIN, {"chain": chain_id, "last_number": number, "last_hash": previous}
    )


def _lock_chain(session: Session, chain_id: bytes) -> tuple[int, bytes] | None:
    """Lock the chain's row, creating it if needed, and return its last number and hash.

    Returns None if the tenant has just been deleted, because its log must not start again.
    """
    row = session.execute(_LOCK_CHAIN, {"chain": chain_id}).one_or_none()
    if row is not None:
        return row.last_number, row.last_hash
    if _was_deleted(session, chain_id):
        return None
    with transaction.retry_on_duplicate():
        session.execute(
            insert(AuditChain).values(chain_id=chain_id, last_number=0, last_hash=GENESIS_HASH)
        )
    return 0, GENESIS_HASH


def _was_deleted(session: Session, tenant_id: bytes) -> bool:
    """Return whether the platform's log records the deletion of this tenant."""
    query = select(AuditEntry.number).filter_by(
        chain_id=PLATFORM_CHAIN_ID,
        target=encode_id(Prefix.TENANT, tenant_id),
        action=Action.TENANT_DELETE.value,
    )
    return session.execute(query.limit(1)).first() is not None


def _build_row(
    chain_id: bytes, number: int, previous: bytes, now: datetime, entry: NewAuditEntry
) -> dict[str, Any]:
    row = {
        "chain_id": chain_id,
        "number": number,
        "entry_id": new_id(),
        "at": now,
        "actor_kind": entry.audit.actor.kind.value,
        "actor_id": entry.audit.actor.id,
        "action": entry.action.value,
        "target": entry.target,
        "outcome": entry.outcome.value,
        "reason": entry.reason,
        "address": entry.audit.address,
        "request_id": entry.audit.request_id,
        "previous_hash": previous,
    }
    return row | {"entry_hash": entry_hash(row)}


def _to_json_value(value: Any) -> Any:
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, datetime):
        return value.isoformat(timespec="microseconds")
    return value


_HASHED_COLUMNS = tuple(
    column.name for column in AuditEntry.__table__.columns if column.name != "entry_hash"
)
_IS_CHAIN = AuditChain.chain_id == bindparam("chain")
_LOCK_CHAIN = (
    select(AuditChain.last_number, AuditChain.last_hash).where(_IS_CHAIN).with_for_update()
)
_UPDATE_CHAIN = update(AuditChain).where(_IS_CHAIN)
_APPEND = insert(AuditEntry)
