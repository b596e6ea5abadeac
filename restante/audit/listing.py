"""Read the audit log, as pages of entries or as one entry with its position in the chain.

Timestamps ascend with entry numbers, so a time filter is first converted to a number. Every filter
then uses an index that ends in the number, and all pages cost the same.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import and_, false, select

from restante.audit.chain import PLATFORM_CHAIN_ID, entry_hash
from restante.session import Session
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.loading import RowLoader, as_public_id, fetch_one
from restante.storage.pagination import Page, fetch_page
from restante.storage.tables.audit import audit_entry


@dataclass(frozen=True, slots=True)
class StoredEntry:
    """A stored audit entry. `at` is in UTC."""

    entry_id: str
    at: datetime
    actor_kind: str
    actor_id: str | None
    action: str
    target: str | None
    outcome: str
    reason: str | None
    address: str | None
    request_id: str | None


_ENTRIES = RowLoader(
    StoredEntry, audit_entry, entry_id=as_public_id(audit_entry.c.entry_id, Prefix.AUDIT)
)


@dataclass(frozen=True, slots=True)
class ChainedEntry:
    """An entry with its position in the hash chain.

    `intact` is true if the stored hash matches the entry's contents. `before` and `after` are the
    public ids of the adjacent entries.
    """

    entry: StoredEntry
    number: int
    previous_hash: bytes
    entry_hash: bytes
    intact: bool
    before: str | None
    after: str | None


def list_entries(
    session: Session,
    tenant_id: bytes | None,
    *,
    limit: int,
    token: str | None = None,
    action: str | None = None,
    actor: str | None = None,
    target: str | None = None,
    since: datetime | None = None,
    until: datetime | None = None,
) -> Page[StoredEntry]:
    """Return a page of a tenant's entries, newest first. The caller must check permissions.

    A `tenant_id` of None selects the platform's entries. `since` is inclusive and `until` is
    exclusive, both in UTC. Filters that are None are not applied.

    Raises:
        PageTokenInvalid: The token was not issued for this tenant and these filters.
    """
    chain_id = tenant_id or PLATFORM_CHAIN_ID
    times = tuple("" if at is None else at.isoformat() for at in (since, until))
    list_key = ("audit", chain_id.hex(), action or "", actor or "", target or "", *times)
    query = _ENTRIES.select().where(audit_entry.c.chain_id == chain_id)
    for column, value in (
        (audit_entry.c.action, action and str(action)),
        (audit_entry.c.actor_id, actor),
        (audit_entry.c.target, target),
    ):
        if value is not None:
            query = query.where(column == value)
    if since is not None:
        first = _first_number_since(session, chain_id, since)
        query = query.where(false() if first is None else audit_entry.c.number >= first)
    if until is not None:
        end = _first_number_since(session, chain_id, until)
        query = query if end is None else query.where(audit_entry.c.number < end)
    page = fetch_page(
        session, query, list_key, by=audit_entry.c.number, limit=limit, token=token, descending=True
    )
    return page.map(_ENTRIES.build)


def read_entry(session: Session, tenant_id: bytes | None, public_id: str) -> ChainedEntry:
    """Return one of a tenant's entries, or raise NotFound. The caller must check permissions."""
    query = _ENTRIES.select(*audit_entry.c["chain_id", "number", "previous_hash", "entry_hash"])
    raw, chain_id = decode_id(Prefix.AUDIT, public_id), tenant_id or PLATFORM_CHAIN_ID
    is_entry = and_(audit_entry.c.entry_id == raw, audit_entry.c.chain_id == chain_id)
    row = fetch_one(session, query.where(is_entry))
    intact = entry_hash(row._asdict() | {"entry_id": raw}) == row.entry_hash
    neighbors = session.execute(
        select(audit_entry.c.number, audit_entry.c.entry_id).where(
            audit_entry.c.chain_id == row.chain_id,
            audit_entry.c.number.in_((row.number - 1, row.number + 1)),
        )
    ).all()
    ids = {
        neighbor.number - row.number: encode_id(Prefix.AUDIT, neighbor.entry_id)
        for neighbor in neighbors
    }
    return ChainedEntry(
        _ENTRIES.build(row),
        row.number,
        row.previous_hash,
        row.entry_hash,
        intact,
        before=ids.get(-1),
        after=ids.get(1),
    )


def _first_number_since(session: Session, chain_id: bytes, at: datetime) -> int | None:
    """Return the number of the first entry at or after `at`, or None."""
    query = (
        select(audit_entry.c.number)
        .where(audit_entry.c.chain_id == chain_id, audit_entry.c.at >= at)
        .order_by(audit_entry.c.at, audit_entry.c.number)
        .limit(1)
    )
    return session.scalar(query)
