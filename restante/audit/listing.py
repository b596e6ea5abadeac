"""Read the audit log, as pages of entries or as one entry with its position in the chain.

Timestamps ascend with entry numbers, so a time filter is first converted to a number. Every filter
then uses an index that ends in the number, and all pages cost the same.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import and_, false, select
from sqlalchemy.orm import Session

from restante.audit.chain import PLATFORM_CHAIN_ID, entry_hash
from restante.ids import Prefix, decode_id, encode_id
from restante.models.audit import AuditEntry
from restante.storage.loading import get_or_raise
from restante.storage.pagination import Page, fetch_page


@dataclass(frozen=True, slots=True)
class ChainedEntry:
    """An entry with its position in the hash chain.

    `intact` is true if the stored hash matches the entry's contents. `before` and `after` are the
    public ids of the adjacent entries.
    """

    entry: AuditEntry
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
) -> Page[AuditEntry]:
    """Return a page of a tenant's entries, newest first. The caller must check permissions.

    A `tenant_id` of None selects the platform's entries. `since` is inclusive and `until` is
    exclusive, both in UTC. Filters that are None are not applied.

    Raises:
        PageTokenInvalid: The token was not issued for this tenant and these filters.
    """
    chain_id = tenant_id or PLATFORM_CHAIN_ID
    times = tuple("" if at is None else at.isoformat() for at in (since, until))
    list_key = ("audit", chain_id.hex(), action or "", actor or "", target or "", *times)
    query = select(AuditEntry).where(AuditEntry.chain_id == chain_id)
    if actor is not None:
        query = query.where(AuditEntry.actor_id == actor)
    if target is not None:
        query = query.where(AuditEntry.target == target)
    if action is not None:
        # Hashes cover the words of an entry, so older entries still call a member an operator.
        spellings = {str(action), re.sub(r"^member\.", "operator.", action)}
        query = query.where(AuditEntry.action.in_(sorted(spellings)))
    if since is not None:
        first = find_first_number_since(session, chain_id, since)
        query = query.where(false() if first is None else AuditEntry.number >= first)
    if until is not None:
        end = find_first_number_since(session, chain_id, until)
        query = query if end is None else query.where(AuditEntry.number < end)
    page = fetch_page(
        session, query, list_key, by=AuditEntry.number, limit=limit, token=token, descending=True
    )
    return page.map(lambda row: row[0])


def read_entry(session: Session, tenant_id: bytes | None, public_id: str) -> ChainedEntry:
    """Return one of a tenant's entries, or raise NotFound. The caller must check permissions."""
    raw, chain_id = decode_id(Prefix.AUDIT, public_id), tenant_id or PLATFORM_CHAIN_ID
    is_entry = and_(AuditEntry.entry_id == raw, AuditEntry.chain_id == chain_id)
    row = get_or_raise(session, select(AuditEntry).where(is_entry))
    intact = entry_hash(vars(row)) == row.entry_hash
    before, after = row.number - 1, row.number + 1
    in_chain = select(AuditEntry.number, AuditEntry.entry_id).where(AuditEntry.chain_id == chain_id)
    neighbors = session.execute(in_chain.where(AuditEntry.number.in_((before, after))))
    ids = {number: encode_id(Prefix.AUDIT, entry_id) for number, entry_id in neighbors}
    return ChainedEntry(row, intact, ids.get(before), ids.get(after))


def find_first_number_since(session: Session, chain_id: bytes, at: datetime) -> int | None:
    """Return the number of the first entry at or after `at`, or None."""
    query = select(AuditEntry.number).where(AuditEntry.chain_id == chain_id, AuditEntry.at >= at)
    return session.scalar(query.order_by(AuditEntry.at, AuditEntry.number).limit(1))
