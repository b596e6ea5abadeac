"""Read the changes to an agent's memory since a revision, and prune old tombstones.

Revisions follow commit order, so a reader never misses a change.

Pruning takes two transactions, each under the memory lock. The first raises the oldest valid
revision and the second deletes the tombstones. A reader checks the oldest revision after it has
read its rows, so it cannot miss a deletion without getting an error.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import bindparam, delete, select, update
from sqlalchemy.orm import Session

from restante.context import PAGE_BYTES, PAGE_EXAMINED
from restante.coordination.memory import StoredEntry
from restante.errors import CursorGone
from restante.models.coordination import AgentMemory, MemoryEntry
from restante.permissions.principal import CachedProject, Principal
from restante.storage.loading import change_rows
from restante.storage.prune import retention_cutoff
from restante.storage.tenant_status import not_suspended

MIN_SCAN_ROWS = 200


@dataclass(frozen=True, slots=True)
class RevisionRange:
    """The latest revision of an agent's memory, and the oldest that a reader can resume from."""

    revision: int
    oldest: int


@dataclass(frozen=True, slots=True)
class MemoryChanges:
    """Entries in revision order. `revision` is where the scan ended, even if it found none."""

    entries: list[StoredEntry]
    revision: int
    has_more: bool


def get_revision_range(session: Session, agent_id: bytes) -> RevisionRange:
    """Return the agent's revision range. Both ends are 0 if nothing was ever written."""
    row = session.execute(_REVISION_RANGE, {"agent": agent_id}).first()
    return RevisionRange(0, 0) if row is None else RevisionRange(*row)


def read_changes(
    session: Session,
    agent: Principal,
    projects: Sequence[CachedProject],
    *,
    after_revision: int | None,
    limit: int,
) -> MemoryChanges:
    """Return the changes after a revision, with deletions as tombstones.

    `after_revision` is the last revision that the reader has seen, or None to start at the
    beginning.

    Raises:
        CursorGone: The revision is too old, or was never issued.
    """
    revisions = get_revision_range(session, agent.id)
    check_revision(agent, revisions, after_revision)
    changes = read_memory_page(
        session, agent.id, projects, revisions, after=after_revision or 0, limit=limit
    )
    check_revision(agent, get_revision_range(session, agent.id), after_revision)
    return changes


def read_memory_page(
    session: Session,
    agent_id: bytes,
    projects: Sequence[CachedProject],
    revisions: RevisionRange,
    *,
    after: int,
    limit: int,
    live: bool = False,
) -> MemoryChanges:
    """Return up to `limit` entries or 4 MiB after a revision. `live` excludes tombstones.

    The scan covers twice `limit` rows, but at least 200 and at most 2,000. Concurrent writes get
    higher revisions than any scanned row.
    """
    slugs = {project.id: project.slug for project in projects}
    scan_limit = min(PAGE_EXAMINED, max(MIN_SCAN_ROWS, 2 * limit))
    rows = session.execute(
        _SCAN, {"agent": agent_id, "after": after, "limit": scan_limit + 1}
    ).all()
    chosen: list[int] = []
    scanned_to, size = after, 0
    for row in rows[:scan_limit]:
        if row.project_id in slugs and not (live and row.deleted_at is not None):
            size += row.value_bytes
            if len(chosen) == limit or (chosen and size > PAGE_BYTES):
                break
            chosen.append(row.revision)
        scanned_to = row.revision
    has_more = bool(rows) and scanned_to < rows[-1].revision
    found = session.execute(_ENTRIES, {"agent": agent_id, "revisions": chosen}) if chosen else ()
    entries = [
        StoredEntry(slugs[row.project_id], row.entry_key, row.value, row.revision, row.updated_at)
        for row in found
    ]
    return MemoryChanges(
        entries, scanned_to if has_more else max(scanned_to, revisions.revision), has_more
    )


def check_revision(agent: Principal, revisions: RevisionRange, after_revision: int | None) -> None:
    """Raise CursorGone if the revision was never issued or later tombstones were pruned."""
    if after_revision is None or revisions.oldest <= after_revision <= revisions.revision:
        return
    if after_revision > revisions.revision:
        reason, cause = "epoch", f"The memory is only at revision {revisions.revision}."
    else:
        reason, cause = "retention", f"The oldest available revision is {revisions.oldest}."
    raise CursorGone(
        f"Revision {after_revision} is not available. {cause} Fetch state_url and continue "
        "from its memory_revision.",
        reason=reason,
        oldest_revision=revisions.oldest,
        memory_revision=revisions.revision,
        state_url=f"/api/v1/agents/{agent.public_id}/state",
    )


_REVISION_RANGE = select(AgentMemory.memory_revision, AgentMemory.oldest_revision).where(
    AgentMemory.agent_id == bindparam("agent")
)
_SCAN = (
    select(
        MemoryEntry.revision,
        MemoryEntry.project_id,
        MemoryEntry.value_bytes,
        MemoryEntry.deleted_at,
    )
    .where(MemoryEntry.agent_id == bindparam("agent"), MemoryEntry.revision > bindparam("after"))
    .order_by(MemoryEntry.revision)
    .limit(bindparam("limit"))
)
_ENTRIES: Any = (
    select(MemoryEntry.__table__)
    .where(
        MemoryEntry.agent_id == bindparam("agent"),
        MemoryEntry.revision.in_(bindparam("revisions", expanding=True)),
    )
    .order_by(MemoryEntry.revision)
)


PRUNE_BATCH_SIZE = 1_000


def agents_with_old_tombstones(session: Session, *, limit: int) -> list[bytes]:
    """Return agents that have tombstones older than the retention period."""
    rows = session.execute(
        select(MemoryEntry.agent_id)
        .where(MemoryEntry.deleted_at < retention_cutoff(session), not_suspended(MemoryEntry))
        .order_by(MemoryEntry.deleted_at)
        .limit(limit)
    )
    return sorted(set(rows.scalars()))


def advance_oldest_revision(session: Session, agent_id: bytes) -> int | None:
    """Raise the oldest revision past a batch of old tombstones. Return their highest, if any."""
    cutoff = retention_cutoff(session)
    oldest = _lock_oldest_revision(session, agent_id)
    tombstones = (
        select(MemoryEntry.revision)
        .where(MemoryEntry.agent_id == agent_id, MemoryEntry.deleted_at < cutoff)
        .order_by(MemoryEntry.deleted_at)
        .limit(PRUNE_BATCH_SIZE)
    )
    highest = max(session.scalars(tombstones), default=None)
    if highest is None:
        return None
    statement = update(AgentMemory).where(AgentMemory.agent_id == agent_id)
    session.execute(statement.values(oldest_revision=max(highest, oldest)))
    return int(highest)


def delete_tombstones(session: Session, agent_id: bytes) -> int:
    """Delete old tombstones up to the oldest valid revision, and return the count."""
    cutoff = retention_cutoff(session)
    oldest = _lock_oldest_revision(session, agent_id)
    is_old = MemoryEntry.deleted_at < cutoff, MemoryEntry.revision <= oldest
    statement = delete(MemoryEntry).where(MemoryEntry.agent_id == agent_id, *is_old)
    return change_rows(session, statement)


def _lock_oldest_revision(session: Session, agent_id: bytes) -> int:
    query = select(AgentMemory.oldest_revision).where(AgentMemory.agent_id == agent_id)
    return session.scalars(query.with_for_update()).one()
