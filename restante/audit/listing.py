"""Read the audit log, as pages of entries or as one entry with its position in the chain.

Timestamps ascend with entry numbers, so a time filter is first converted to a number. Every filter
then uses an index that ends in the number, and all pages cost the same. No index covers two
filters, so the console searches for them in steps.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, and_, false, select
from sqlalchemy.orm import Session

from restante.audit.chain import PLATFORM_CHAIN_ID, entry_hash
from restante.ids import Prefix, decode_id, encode_id
from restante.models.audit import AuditEntry
from restante.storage.loading import get_or_raise
from restante.storage.pagination import Page, fetch_page
from restante.storage.search_steps import Position, Resume, Scan, SearchPage, search_page

Names = str | tuple[str, ...]
"""An actor or a target, or several of which any may match."""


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


class _Filter(NamedTuple):
    action: str | None = None
    actor: Names | None = None
    actor_kind: str | None = None
    target: Names | None = None
    since: datetime | None = None
    until: datetime | None = None


def list_entries(
    session: Session,
    tenant_id: bytes | None,
    *,
    limit: int,
    token: str | None = None,
    action: str | None = None,
    actor: Names | None = None,
    actor_kind: str | None = None,
    target: Names | None = None,
    since: datetime | None = None,
    until: datetime | None = None,
) -> Page[AuditEntry]:
    """Return a page of a tenant's entries, newest first. The caller must check permissions.

    A `tenant_id` of None selects the platform's entries. `since` is inclusive and `until` is
    exclusive, both in UTC. Filters that are None are not applied. `actor_kind` selects the actors
    of that kind that have no id.

    Raises:
        PageTokenInvalid: The token was not issued for this tenant and these filters.
    """
    filters = _Filter(action, actor, actor_kind, target, since, until)
    scan = _build_scan(session, tenant_id, filters)
    if token is not None:
        scan = replace(scan, upper=None)  # The token's position takes its place.
    rows = scan.select_after(None).order_by(None)
    query = rows.with_only_columns(AuditEntry).where(*scan.conditions)
    by = AuditEntry.number
    page = fetch_page(
        session, query, scan.list_key, by=by, limit=limit, token=token, descending=True
    )
    return page.map(lambda row: row[0])


def search_entries(
    session: Session,
    tenant_id: bytes,
    *,
    limit: int,
    token: str | None = None,
    resume: Resume | None = None,
    **filters: Any,
) -> SearchPage[AuditEntry]:
    """Take one step of a search, and return the page's entries so far.

    The filters are those of `list_entries`, and the other arguments those of `search_page`.
    """

    def load_entries(matches: list[Position]) -> list[AuditEntry]:
        query = select(AuditEntry).where(AuditEntry.entry_id.in_([match.id for match in matches]))
        return list(session.scalars(query.order_by(AuditEntry.number.desc())))

    scan = _build_scan(session, tenant_id, _Filter(**filters))
    scan = replace(scan, list_key=(*scan.list_key, "search"))  # Its tokens have another format.
    return search_page(session, scan, limit=limit, token=token, resume=resume).load(load_entries)


def _build_scan(session: Session, tenant_id: bytes | None, filters: _Filter) -> Scan:
    """Return a scan of the index of the most selective filter. The others are its conditions."""
    chain_id = tenant_id or PLATFORM_CHAIN_ID
    conditions: dict[str, ColumnElement[bool]] = {}
    unindexed: list[ColumnElement[bool]] = []
    for field, names in ((AuditEntry.target, filters.target), (AuditEntry.actor_id, filters.actor)):
        if isinstance(names, str):
            conditions[field.key] = field == names
        elif names is not None:  # An index has the entries of several names in no common order.
            unindexed.append(field.in_(names))
    if filters.actor_kind is not None:
        conditions["actor_id"] = AuditEntry.actor_id.is_(None)
        unindexed.append(AuditEntry.actor_kind == filters.actor_kind)
    if filters.action is not None:
        # Hashes cover the words of an entry, so older entries still call a member an operator.
        spellings = {str(filters.action), re.sub(r"^member\.", "operator.", filters.action)}
        conditions["action"] = AuditEntry.action.in_(sorted(spellings))
    positions = select(AuditEntry.at, AuditEntry.entry_id, AuditEntry.number)
    rows = positions.where(AuditEntry.chain_id == chain_id)
    if column := next(iter(conditions), None):
        hint = f"FORCE INDEX (ix_restante_audit_entry_chain_id_{column}_number)"
        rows = rows.where(conditions.pop(column)).with_hint(AuditEntry, hint, "mysql")
    lower = upper = None
    if filters.since is not None:
        first = find_first_number_since(session, chain_id, filters.since)
        lower = false() if first is None else AuditEntry.number >= first
    if filters.until is not None:
        end = find_first_number_since(session, chain_id, filters.until)
        upper = None if end is None else AuditEntry.number < end
    return Scan(
        list_key=("audit", chain_id.hex(), *(str(value or "") for value in filters)),
        rows=rows,
        rows_by_id=positions,
        lower=lower,
        upper=upper,
        # SQLite has no hints, but it uses no index for a condition inside IS TRUE.
        conditions=[condition.is_(True) for condition in (*conditions.values(), *unindexed)],
        order=("extra",),
    )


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
