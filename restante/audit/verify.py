"""Verify that no audit entry was changed, deleted or reordered."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from sqlalchemy import (
    Exists,
    RowMapping,
    SQLColumnExpression,
    exists,
    func,
    literal,
    or_,
    select,
)
from sqlalchemy.orm import Session

from restante.audit.chain import GENESIS_HASH, PLATFORM_CHAIN_ID, entry_hash
from restante.ids import Prefix, encode_id, not_self_test
from restante.models.accounts import Client, Project, Tenant, TenantStatus
from restante.models.audit import AuditChain, AuditEntry
from restante.models.types import Id
from restante.storage.tenant_status import load_tenant_status

BATCH_SIZE = 500


@dataclass(frozen=True, slots=True)
class ChainBreak:
    """The first entry of a chain that fails verification. `entry_id` is None if it is missing."""

    chain_id: bytes
    number: int
    problem: str
    entry_id: str | None = None

    @property
    def tenant_id(self) -> str | None:
        """The tenant's public id, or None for the platform's chain."""
        return (
            None if self.chain_id == PLATFORM_CHAIN_ID else encode_id(Prefix.TENANT, self.chain_id)
        )

    def to_dict(self) -> dict[str, Any]:
        """Serialise for JSON output."""
        return {
            "tenant_id": self.tenant_id,
            "number": self.number,
            "entry_id": self.entry_id,
            "fault": self.problem,
        }


@dataclass(frozen=True, slots=True)
class VerificationProgress:
    """The state of a verification between batches.

    If `in_chain` is true, the chain `chain_id` is verified up to entry `number`. Otherwise,
    `chain_id` is the last chain that was completed. `chains` and `entries` are running totals.
    """

    chain_id: bytes = b""
    in_chain: bool = False
    number: int = 0
    last_hash: bytes = GENESIS_HASH
    chains: int = 0
    entries: int = 0
    broken: ChainBreak | None = None
    finished: bool = False


def begin_chain(tenant_id: bytes | None) -> VerificationProgress:
    """Return the starting point for `verify_batch` in a tenant's chain, or the platform's for None.

    The chain is complete when `in_chain` becomes false.
    """
    return VerificationProgress(tenant_id or PLATFORM_CHAIN_ID, in_chain=True, chains=1)


def verify_batch(
    session: Session, progress: VerificationProgress, *, batch: int = BATCH_SIZE
) -> VerificationProgress:
    """Verify the next `batch` entries and return the new progress.

    Run each call in its own transaction, so that other work does not wait for the whole
    verification. The chain of a tenant that is being deleted is skipped.
    """
    result = _verify_batch(session, progress, batch)
    if result.broken is not None and result.in_chain and _is_deleted(session, result.chain_id):
        return replace(result, in_chain=False, broken=None, finished=False)
    return result


def _is_deleted(session: Session, chain_id: bytes) -> bool:
    """Return whether the chain's tenant is being deleted, or is gone together with the chain."""
    if chain_id == PLATFORM_CHAIN_ID:
        return False
    status = load_tenant_status(session, chain_id)
    if status is not None:
        return status is TenantStatus.DELETING
    has_entries = exists().where(AuditEntry.chain_id == chain_id)
    return not session.scalar(select(has_entries | _has_chain(literal(chain_id, Id))))


def _verify_batch(
    session: Session, progress: VerificationProgress, batch: int
) -> VerificationProgress:
    if not progress.in_chain:
        chain_id = _next_chain(session, progress.chain_id)
        if chain_id is None:
            lost = _find_missing_chain(session)
            return replace(progress, finished=True, broken=lost)
        progress = VerificationProgress(
            chain_id, in_chain=True, chains=progress.chains + 1, entries=progress.entries
        )
    query = (
        select(AuditEntry.__table__)
        .where(AuditEntry.chain_id == progress.chain_id, AuditEntry.number > progress.number)
        .order_by(AuditEntry.number)
        .limit(batch)
    )
    rows = session.execute(query).mappings().all()
    for row in rows:
        chain_break = _check_entry(row, progress)
        if chain_break is not None:
            return replace(progress, broken=chain_break, finished=True)
        progress = replace(
            progress,
            number=row["number"],
            last_hash=row["entry_hash"],
            entries=progress.entries + 1,
        )
    return progress if len(rows) == batch else _check_chain_end(session, progress)


def _check_entry(row: RowMapping, progress: VerificationProgress) -> ChainBreak | None:
    expected = progress.number + 1
    if row["number"] != expected:
        return ChainBreak(progress.chain_id, expected, "the entry is missing")
    entry_id = encode_id(Prefix.AUDIT, row["entry_id"])
    if entry_hash(row) != row["entry_hash"]:
        return ChainBreak(progress.chain_id, expected, "the entry was modified", entry_id)
    if row["previous_hash"] != progress.last_hash:
        problem = "the entry does not link to the previous entry's hash"
        return ChainBreak(progress.chain_id, expected, problem, entry_id)
    return None


def _check_chain_end(session: Session, progress: VerificationProgress) -> VerificationProgress:
    """Lock the chain's row and compare its recorded end with the last verified entry."""
    end = session.execute(
        select(AuditChain.last_number, AuditChain.last_hash)
        .filter_by(chain_id=progress.chain_id)
        .with_for_update()
    ).one_or_none()
    newest = session.scalar(
        select(func.max(AuditEntry.number)).filter_by(chain_id=progress.chain_id)
    )
    last = 0 if end is None else end.last_number
    if progress.number < (newest or 0) <= last:
        return progress  # Entries were added after the batch was read.
    if (newest or 0) > last:
        number, problem = last + 1, "the entry comes after the recorded end of the audit log"
    elif progress.number < last:
        number, problem = progress.number + 1, "the entry is missing"
    elif end is not None and end.last_hash != progress.last_hash:
        number, problem = last, "the entry does not match the recorded last hash of the audit log"
    else:
        return replace(progress, in_chain=False)
    return replace(progress, broken=ChainBreak(progress.chain_id, number, problem), finished=True)


def _find_missing_chain(session: Session) -> ChainBreak | None:
    """Detect a chain that was deleted entirely.

    The platform's chain must exist if any tenant does. A tenant's chain must exist if the tenant
    has a project or a client.
    """
    has_contents = (
        exists().where(table.c.tenant_id == Tenant.tenant_id).correlate(Tenant)
        for table in (Project.__table__, Client.__table__)
    )
    tenants = select(Tenant.tenant_id).where(not_self_test(Tenant.tenant_id))
    missing_own_chain = tenants.where(
        or_(*has_contents), ~_has_chain(Tenant.tenant_id).correlate(Tenant)
    )
    missing_platform_chain = tenants.where(~_has_chain(literal(PLATFORM_CHAIN_ID, Id)))
    if session.scalar(missing_platform_chain.limit(1)) is not None:
        return ChainBreak(PLATFORM_CHAIN_ID, 1, "the whole audit log is missing")
    lost = session.scalar(missing_own_chain.order_by(Tenant.tenant_id).limit(1))
    return None if lost is None else ChainBreak(lost, 1, "the whole audit log is missing")


def _has_chain(chain_id: SQLColumnExpression[bytes]) -> Exists:
    return select(literal(1)).where(AuditChain.chain_id == chain_id).exists()


def _next_chain(session: Session, after: bytes) -> bytes | None:
    """Return the next chain id that has a chain row or an entry, or None."""
    ids: tuple[SQLColumnExpression[Any], ...] = (AuditChain.chain_id, AuditEntry.chain_id)
    found = [
        session.scalar(select(column).where(column > after).order_by(column).limit(1))
        for column in ids
    ]
    return min((chain_id for chain_id in found if chain_id is not None), default=None)
