"""Read and write agent memory, a key-value store for each agent and project.

Every put, merge and delete takes the next revision of the agent's memory.

Lock order: the agent's inbox row (if the agent is notified), then its `agent_memory` row. Every
write holds that second lock, so revisions follow commit order.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, Protocol

import orjson
from sqlalchemy import bindparam, insert, null, select, update
from sqlalchemy.orm import Session

from restante import errors
from restante.accounts import caps
from restante.accounts.names import has_no_controls
from restante.inbox.events.json_text import parse_exactly
from restante.inbox.events.publication import Publication, hash_key
from restante.inbox.publishing.publish import publish
from restante.inbox.publishing.recipients import check_recipients
from restante.inbox.state.append import lock_inboxes
from restante.models.accounts import PrincipalKind
from restante.models.coordination import AgentMemory, MemoryEntry
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ProjectScope, ScopeAction, TenantScope
from restante.storage.clock import database_now, format_timestamp
from restante.storage.loading import insert_many, select_count
from restante.storage.repeated_select import RepeatedSelect
from restante.storage.transaction import retry_on_duplicate


class MemoryEntryRow(Protocol):
    """The stored version and value of a memory key, which may be deleted."""

    revision: int
    value: bytes | None
    deleted_at: datetime | None


@dataclass(frozen=True, slots=True)
class StoredEntry:
    """A memory key and its current value.

    Attributes:
        value: The JSON text as received, or None if the key was deleted.
        version: The memory revision of the key's last write.
    """

    project: str
    key: str
    value: bytes | None
    version: int
    updated_at: datetime

    def to_dict(self) -> dict[str, Any]:
        """Return the entry as the API represents it."""
        return {"value": orjson.Fragment(self.value or b"null"), **self.to_summary_dict()}

    def to_summary_dict(self) -> dict[str, Any]:
        """Return the API representation without the value."""
        return {
            "project": self.project,
            "key": self.key,
            "version": self.version,
            "memory_revision": self.version,
            "updated_at": format_timestamp(self.updated_at),
            "deleted": self.value is None,
        }


@dataclass(frozen=True, slots=True)
class Precondition:
    """A write's precondition: the key has one of `versions`, or is present, or is absent."""

    versions: frozenset[int] = frozenset()
    present: bool | None = None

    def holds(self, version: int | None) -> bool:
        """Return whether the precondition holds. `version` is None if the key is absent."""
        if self.present is not None:
            return self.present is (version is not None)
        return version in self.versions

    def describe_mismatch(self, version: int | None) -> str:
        """Return the error message for a key whose `version` fails the precondition."""
        if self.present is not None:
            expected = "the key to exist" if self.present else "the key not to exist"
        elif len(self.versions) == 1:
            expected = f"version {min(self.versions)}"
        else:
            expected = "a different version"
        actual = "does not exist" if version is None else f"is at version {version}"
        return (
            f"The memory key {actual}, but the request expected {expected}. "
            "Read the key again, then retry."
        )


def read_entry(session: Session, agent: Principal, slug: str, key: str) -> StoredEntry:
    """Return one key of the agent's memory. Raise InsufficientScope or NotFound."""
    project = agent.require(ScopeAction.READ, slug)
    row = session.execute(
        select(MemoryEntry.value, MemoryEntry.revision, MemoryEntry.updated_at).where(
            MemoryEntry.agent_id == agent.id,
            MemoryEntry.project_id == project.id,
            MemoryEntry.key_hash == hash_key(key),
        )
    ).first()
    if row is None or row.value is None:
        raise errors.NotFound(_KEY_NOT_FOUND, project=slug)
    return StoredEntry(slug, key, row.value, row.revision, row.updated_at)


EntryId = tuple[bytes, bytes]
"""The project id and key hash that identify an entry in an agent's memory."""


def lock_memory(session: Session, tenant_id: bytes, agent_id: bytes) -> int:
    """Lock the agent's memory and return its latest revision."""
    found = session.scalar(
        select(AgentMemory.memory_revision)
        .where(AgentMemory.agent_id == agent_id, AgentMemory.tenant_id == tenant_id)
        .with_for_update()
    )
    if found is not None:
        return int(found)
    with retry_on_duplicate():  # A concurrent first write may create the row.
        session.execute(
            insert(AgentMemory).values(agent_id=agent_id, tenant_id=tenant_id, memory_revision=0)
        )
    return 0


def lock_entries(
    session: Session, agent_id: bytes, entry_ids: Collection[EntryId], *, values: bool
) -> dict[EntryId, Any]:
    """Lock and return the existing rows, including tombstones. `values` also loads the values."""
    columns = MemoryEntry.project_id, MemoryEntry.key_hash, MemoryEntry.revision
    query = select(*columns, MemoryEntry.deleted_at, MemoryEntry.value if values else null())
    # A locking read sees the latest commit, even in a caller's REPEATABLE READ transaction.
    found = session.execute(
        query.where(
            MemoryEntry.agent_id == agent_id,
            MemoryEntry.project_id.in_(sorted({project for project, _ in entry_ids})),
            MemoryEntry.key_hash.in_(sorted({key for _, key in entry_ids})),
        ).with_for_update()
    )
    return {(row.project_id, row.key_hash): row for row in found}


def count_keys(session: Session, agent_id: bytes, project_ids: Collection[bytes]) -> Counter[bytes]:
    """Return the number of the agent's keys in each project."""
    values = {"agent": agent_id, "limit": caps.MEMORY_KEYS.limit}
    counts = _COUNT_KEYS.rows_for_each(session, [values | {"project": id_} for id_ in project_ids])
    return Counter({id_: row[0] for id_, (row,) in zip(project_ids, counts, strict=True)})


_KEYS = select(MemoryEntry.agent_id).where(
    MemoryEntry.agent_id == bindparam("agent"),
    MemoryEntry.project_id == bindparam("project"),
    MemoryEntry.deleted_at.is_(None),
)
_COUNT_KEYS = RepeatedSelect(select_count(_KEYS.limit(bindparam("limit"))))


def save_entries(
    session: Session,
    agent_id: bytes,
    written: Sequence[tuple[EntryId, StoredEntry]],
    rows: Mapping[EntryId, MemoryEntryRow],
    *,
    writer: str,
) -> None:
    """Write entries, which must be in version order. `rows` has the rows that already exist."""
    inserts: list[dict[str, Any]] = []
    updates: list[dict[str, Any]] = []
    for entry_id, entry in written:
        project_id, key_hash = entry_id
        columns = {
            "revision": entry.version,
            "value": entry.value,
            "value_bytes": len(entry.value or b""),
            "updated_at": entry.updated_at,
            "deleted_at": entry.updated_at if entry.value is None else None,
            "writer": writer,
        }
        if entry_id in rows:
            key_columns = {"of_agent": agent_id, "of_project": project_id, "of_key": key_hash}
            updates.append(key_columns | {f"new_{name}": value for name, value in columns.items()})
        else:
            key_columns = {"agent_id": agent_id, "project_id": project_id, "key_hash": key_hash}
            inserts.append(key_columns | {"entry_key": entry.key} | columns)
    insert_many(session, MemoryEntry, inserts)
    if updates:
        session.execute(_UPDATE_ENTRY, updates)
    session.execute(
        update(AgentMemory)
        .where(AgentMemory.agent_id == agent_id)
        .values(memory_revision=written[-1][1].version)
    )


_COLUMNS = ("revision", "value", "value_bytes", "updated_at", "deleted_at", "writer")
_UPDATE_ENTRY = (
    update(MemoryEntry)
    .where(
        MemoryEntry.agent_id == bindparam("of_agent"),
        MemoryEntry.project_id == bindparam("of_project"),
        MemoryEntry.key_hash == bindparam("of_key"),
    )
    .values({name: bindparam(f"new_{name}") for name in _COLUMNS})
)


EVENT_TYPE = "memory_update"
_KEY_NOT_FOUND = "The memory key does not exist in this project. Check the key and the project."

MAX_VALUE_BYTES = 256 * 1024


@dataclass(frozen=True, slots=True)
class Put:
    """A change that sets the value. The JSON text is stored unchanged."""

    value: bytes


@dataclass(frozen=True, slots=True)
class Merge:
    """A change that applies a JSON Merge Patch to the value, or to `{}` if there is none."""

    patch: bytes


@dataclass(frozen=True, slots=True)
class Delete:
    """A change that deletes the key. Without `must_exist`, a missing key gets a tombstone too."""

    must_exist: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyWrite:
    """A change to one key. The writer must already be authorised for `project`."""

    project: CachedProject
    key: str
    change: Put | Merge | Delete
    expect: Precondition | None = None

    @property
    def entry_id(self) -> tuple[bytes, bytes]:
        """The project id and key hash of the entry."""
        return self.project.id, hash_key(self.key)


def write_action(writer: Principal, agent_id: bytes | None) -> ScopeAction:
    """Return the scope action that `writer` needs to write the memory of `agent_id`."""
    is_owner = writer.kind is PrincipalKind.AGENT and writer.id == agent_id
    return ScopeAction.MEMORY if is_owner else ScopeAction.PEER_MEMORY


def require_writable_project(writer: Principal, agent_id: bytes | None, slug: str) -> CachedProject:
    """Return the project `slug` if `writer` may write the memory of `agent_id` in it.

    Raises:
        InsufficientScope: The writer lacks `memory` (its own memory) or `peer_memory` (any other).
        NotFound: The writer has `tenant:memory:write` and the project does not exist.

    """
    if writer.has(TenantScope.MEMORY_WRITE) and slug not in writer.projects:
        raise errors.NotFound
    return writer.require(write_action(writer, agent_id), slug)


def may_read(reader: Principal, agent_id: bytes, project: CachedProject) -> bool:
    """Return whether `reader` may see values in the memory of `agent_id` in this project."""
    return reader.id == agent_id and project in reader.allowed_projects(ScopeAction.READ)


def write_one(
    session: Session, writer: Principal, agent_id: bytes, write: KeyWrite, *, notify: bool = False
) -> StoredEntry:
    """Write one key and return the new entry. Raise any error that `write_many` reports."""
    (outcome,) = write_many(session, writer, agent_id, [write], notify=notify)
    if isinstance(outcome, errors.RestanteError):
        raise outcome
    return outcome


def write_many(
    session: Session,
    writer: Principal,
    agent_id: bytes,
    writes: Sequence[KeyWrite],
    *,
    notify: bool = False,
) -> list[StoredEntry | errors.RestanteError]:
    """Write several distinct keys.

    The agent receives an event for each write, unless it is the writer and `notify` is false.

    Returns:
        For each write, the new entry or one of VersionConflict, NotFound, LimitReached and
        PayloadTooLarge.

    Raises:
        NotFound: The agent is unknown, removed, in another tenant or not in the project.
        RecipientRefused: The agent asked to be notified of its own write, but cannot read the
            project.
    """
    must_notify = notify or writer.id != agent_id
    if must_notify:
        # Check this before reading the memory, which may belong to another tenant.
        try:
            check_recipients(
                session, writer, [_build_notification(agent_id, write) for write in writes]
            )
        except errors.RecipientRefused:
            if writer.id == agent_id:
                raise
            raise errors.NotFound from None  # The agent is named in the URL, so this is a 404.
        lock_inboxes(session, [agent_id])
    revision = lock_memory(session, writer.tenant_id, agent_id)
    merges = any(isinstance(write.change, Merge) for write in writes)
    rows = lock_entries(session, agent_id, {write.entry_id for write in writes}, values=merges)
    now = database_now(session)
    growing_projects = {
        write.project.id for write in writes if not _is_live(rows.get(write.entry_id))
    }
    key_counts = count_keys(session, agent_id, growing_projects)
    outcomes: list[StoredEntry | errors.RestanteError] = []
    written: list[tuple[KeyWrite, StoredEntry]] = []
    for write in writes:
        try:
            value = _compute_value(write, rows.get(write.entry_id), key_counts)
        except errors.RestanteError as error:
            outcomes.append(error)
            continue
        revision += 1
        entry = StoredEntry(write.project.slug, write.key, value, revision, now)
        written.append((write, entry))
        outcomes.append(entry)
    if not written:
        return outcomes
    entries = [(write.entry_id, entry) for write, entry in written]
    if must_notify:
        notifications = [_build_notification(agent_id, write, entry) for write, entry in written]
        publish(session, _as_publisher(writer, written), notifications, server_type=EVENT_TYPE)
    save_entries(session, agent_id, entries, rows, writer=writer.public_id)
    return outcomes


def _compute_value(
    write: KeyWrite, row: MemoryEntryRow | None, key_counts: Counter[bytes]
) -> bytes | None:
    """Return the key's new value, or None for a deletion. Raise if the write is not allowed."""
    exists = _is_live(row)
    version = row.revision if row is not None and exists else None
    if write.expect is not None and not write.expect.holds(version):
        raise errors.VersionConflict(
            write.expect.describe_mismatch(version), current_version=version
        )
    match write.change:
        case Delete(must_exist):
            if must_exist and not exists:
                raise errors.NotFound(_KEY_NOT_FOUND)
            return None
        case Put(value):
            pass
        case Merge(patch) if len(patch) > MAX_VALUE_BYTES:
            raise errors.PayloadTooLarge(
                f"The merge patch is {len(patch)} bytes, and the limit is {MAX_VALUE_BYTES}. "
                "Send several smaller patches.",
                pointer="/merge",
                limit_bytes=MAX_VALUE_BYTES,
            )
        case Merge(patch):
            value = apply_merge_patch(row.value if row is not None else None, patch)
    if len(value) > MAX_VALUE_BYTES:
        raise errors.PayloadTooLarge(
            f"The memory value would be {len(value)} bytes, and the limit is {MAX_VALUE_BYTES}. "
            "Split it across several keys.",
            limit_bytes=MAX_VALUE_BYTES,
        )
    if not exists:
        caps.MEMORY_KEYS.check(key_counts[write.project.id])
        key_counts[write.project.id] += 1
    return value


def _is_live(row: MemoryEntryRow | None) -> bool:
    return row is not None and row.deleted_at is None


def _build_notification(
    agent_id: bytes, write: KeyWrite, entry: StoredEntry | None = None
) -> Publication:
    """Build the event that announces a write. It does not include the value."""
    payload = {"type": EVENT_TYPE, "project": write.project.slug, "key": write.key}
    if entry is not None:
        payload["version"] = entry.version  # type: ignore[assignment]  # The other values are strings.
    return Publication(
        recipients=(agent_id,),
        project=write.project.slug,
        type=EVENT_TYPE,
        payload=orjson.dumps(payload),
    )


def _as_publisher(writer: Principal, written: Sequence[tuple[KeyWrite, StoredEntry]]) -> Principal:
    """Return the writer with the publish scopes that it needs to announce its writes."""
    slugs = {write.project.slug for write, _ in written}
    return replace(
        writer, scopes=frozenset(ProjectScope(slug, ScopeAction.PUBLISH) for slug in slugs)
    )


MAX_KEY_LENGTH = 200

# Exclude the characters that stand in for invalid UTF-8.
_KEY = re.compile(r"[^\ufffd\ud800-\udfff]{1,200}")
# Clients remove these path segments from URLs (RFC 3986, section 5.2.4).
_DOT_SEGMENTS = frozenset({".", ".."})


def check_key(key: str, pointer: str) -> None:
    """Raise ValidationFailed at `pointer` if the memory key is invalid."""
    if not _KEY.fullmatch(key) or not has_no_controls(key):
        raise errors.ValidationFailed.at(
            pointer, f"must be 1 to {MAX_KEY_LENGTH} Unicode characters, with no control characters"
        )
    if not _DOT_SEGMENTS.isdisjoint(key.split("/")):
        raise errors.ValidationFailed.at(
            pointer,
            'must not have "." or ".." as a path segment, because a URL cannot address such a key',
        )


def apply_merge_patch(target: bytes | None, patch: bytes) -> bytes:
    """Apply a JSON Merge Patch (RFC 7396), without rounding numbers. None is a missing value."""
    return orjson.dumps(
        _merge(None if target is None else parse_exactly(target), parse_exactly(patch))
    )


def _merge(target: Any, patch: Any) -> Any:
    if type(patch) is not dict:
        return patch
    result = dict(target) if type(target) is dict else {}
    for name, value in patch.items():
        if value is None:
            result.pop(name, None)
        else:
            result[name] = _merge(result.get(name), value)
    return result
