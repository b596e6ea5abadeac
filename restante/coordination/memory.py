"""Writing memory: put, merge, delete, each with the next revision of the agent's memory.

Lock order: the agent's inbox row, where it is told of the write, then its row in `agent_memory`,
under which every write of its memory stands, so that revision order is commit order.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy import bindparam, func, insert, literal, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.accounts.names import is_tidy
from restante.errors import (
    NotFound,
    PayloadTooLarge,
    RecipientRefused,
    RestanteError,
    TooManyMemoryKeys,
    ValidationFailed,
    VersionConflict,
)
from restante.inbox.envelope import instant
from restante.inbox.publishing.append import lock_inboxes
from restante.inbox.publishing.publication import Publication, hash_key
from restante.inbox.publishing.publish import publish
from restante.inbox.publishing.recipients import check_recipients
from restante.permissions.principal import Principal, PrincipalKind, Project
from restante.permissions.scopes import ProjectScope, TenantScope, Verb
from restante.quarantine.amend import merged
from restante.storage.clock import database_now
from restante.storage.tables.coordination import agent_memory, memory_entry
from restante.storage.transaction import Repeat

# MERGED restante/coordination/entries
# An entry of memory as it is told (contract 5.8), what may be expected of one, and finding one.


@dataclass(frozen=True, slots=True)
class Entry:
    """A key and what it is now. `version`: the memory revision of its last write.

    `value`: JSON's text as it was received; None: the key was deleted by that write.
    """

    project: str
    key: str
    value: bytes | None
    version: int
    updated_at: datetime

    def told(self) -> dict[str, Any]:
        """As JSON has it."""
        return {"value": orjson.Fragment(self.value or b"null"), **self.told_shortly()}

    def told_shortly(self) -> dict[str, Any]:
        """The same without the value."""
        return {
            "project": self.project,
            "key": self.key,
            "version": self.version,
            "memory_revision": self.version,
            "updated_at": instant(self.updated_at),
            "deleted": self.value is None,
        }


@dataclass(frozen=True, slots=True)
class Expect:
    """What a writer takes to be there: one of these versions, or something, or nothing."""

    versions: frozenset[int] = frozenset()
    present: bool | None = None

    def holds(self, version: int | None) -> bool:
        """Whether it is so; None: nothing is there."""
        if self.present is not None:
            return self.present is (version is not None)
        return version in self.versions


def read_entry(session: Session, agent: Principal, slug: str, key: str) -> Entry:
    """One key of the agent's memory. Raises InsufficientScope, NotFound."""
    project = agent.require(Verb.READ, slug)
    row = (
        session.connection()
        .execute(
            select(memory_entry.c.value, memory_entry.c.revision, memory_entry.c.updated_at).where(
                memory_entry.c.agent_id == agent.id,
                memory_entry.c.project_id == project.id,
                memory_entry.c.key_hash == hash_key(key),
            )
        )
        .first()
    )
    if row is None or row.value is None:
        raise NotFound
    return Entry(slug, key, row.value, row.revision, row.updated_at)


# MERGED restante/coordination/memory_rows
# The rows of an agent's memory: locked by its one row, found, counted, written.

MOST_KEYS = 10_000
"""Keys of one agent in one project."""

Place = tuple[bytes, bytes]
"""Where a key stands in an agent's memory: its project, its hash."""


def lock(session: Session, tenant_id: bytes, agent_id: bytes) -> int:
    """Lock the agent's memory → the last revision given."""
    connection = session.connection()
    found = connection.execute(
        select(agent_memory.c.memory_revision)
        .where(agent_memory.c.agent_id == agent_id, agent_memory.c.tenant_id == tenant_id)
        .with_for_update()
    ).scalar()
    if found is not None:
        return int(found)
    try:
        connection.execute(
            insert(agent_memory),
            {"agent_id": agent_id, "tenant_id": tenant_id, "memory_revision": 0},
        )
    except IntegrityError as error:
        raise Repeat from error  # its first write, a moment ago: after that one, then
    return 0


def find(
    session: Session, agent_id: bytes, places: Collection[Place], *, values: bool
) -> dict[Place, Any]:
    """What is there of these, tombstones too; `values`: what they are as well."""
    columns: list[Any] = [
        memory_entry.c.project_id,
        memory_entry.c.key_hash,
        memory_entry.c.revision,
        memory_entry.c.deleted_at,
    ]
    if values:
        columns.append(memory_entry.c.value)
    # a locking read sees what is committed, in an application's REPEATABLE READ as well
    found = session.connection().execute(
        select(*columns)
        .where(
            memory_entry.c.agent_id == agent_id,
            memory_entry.c.project_id.in_(sorted({project for project, _ in places})),
            memory_entry.c.key_hash.in_(sorted({key for _, key in places})),
        )
        .with_for_update()
    )
    return {(row.project_id, row.key_hash): row for row in found}


def room(session: Session, agent_id: bytes, project_ids: Collection[bytes]) -> Counter[bytes]:
    """How many keys more each of these projects may get."""
    left: Counter[bytes] = Counter()
    for project_id in project_ids:
        keys = (
            select(literal(1).label("one"))
            .where(
                memory_entry.c.agent_id == agent_id,
                memory_entry.c.project_id == project_id,
                memory_entry.c.deleted_at.is_(None),
            )
            .limit(MOST_KEYS)
            .subquery()
        )
        there = session.connection().execute(select(func.count()).select_from(keys)).scalar_one()
        left[project_id] = MOST_KEYS - there
    return left


def save(
    session: Session,
    agent_id: bytes,
    written: Sequence[tuple[Place, Entry]],
    rows: Mapping[Place, Any],
    *,
    writer: str,
) -> None:
    """Write entries, the last of them with the highest version. `rows`: what is there."""
    new: list[dict[str, Any]] = []
    old: list[dict[str, Any]] = []
    for place, entry in written:
        project_id, key_hash = place
        columns = {
            "revision": entry.version,
            "value": entry.value,
            "value_bytes": len(entry.value or b""),
            "updated_at": entry.updated_at,
            "deleted_at": entry.updated_at if entry.value is None else None,
            "writer": writer,
        }
        if place in rows:
            of = {"of_agent": agent_id, "of_project": project_id, "of_key": key_hash}
            old.append(of | {f"new_{name}": value for name, value in columns.items()})
        else:
            of = {"agent_id": agent_id, "project_id": project_id, "key_hash": key_hash}
            new.append(of | {"entry_key": entry.key} | columns)
    connection = session.connection()
    if new:
        connection.execute(insert(memory_entry), new)
    if old:
        connection.execute(_REWRITE, old)
    connection.execute(
        update(agent_memory)
        .where(agent_memory.c.agent_id == agent_id)
        .values(memory_revision=written[-1][1].version)
    )


_COLUMNS = ("revision", "value", "value_bytes", "updated_at", "deleted_at", "writer")
_REWRITE = (
    update(memory_entry)
    .where(
        memory_entry.c.agent_id == bindparam("of_agent"),
        memory_entry.c.project_id == bindparam("of_project"),
        memory_entry.c.key_hash == bindparam("of_key"),
    )
    .values({name: bindparam(f"new_{name}") for name in _COLUMNS})
)


# MERGED restante/coordination/memory

EVENT_TYPE = "memory_update"
VALUE_BYTES = 256 * 1024


@dataclass(frozen=True, slots=True)
class Put:
    """Set the value: JSON's text, kept as it is."""

    value: bytes


@dataclass(frozen=True, slots=True)
class Merge:
    """Merge a patch, JSON's text, into the value; where there is none, into an empty object."""

    patch: bytes


@dataclass(frozen=True, slots=True)
class Delete:
    """Take the key away. `must_be_there`: else a tombstone of what never was says the same."""

    must_be_there: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """One write of one key. `project`: one that the writer has the verb for."""

    project: Project
    key: str
    change: Put | Merge | Delete
    expect: Expect | None = None

    @property
    def place(self) -> tuple[bytes, bytes]:
        """Where it stands in the agent's memory."""
        return self.project.id, hash_key(self.key)


def write_action(writer: Principal, agent_id: bytes | None) -> Verb:
    """Return the scope action that `writer` needs to write the memory of `agent_id`."""
    is_owner = writer.kind is PrincipalKind.AGENT and writer.id == agent_id
    return Verb.MEMORY if is_owner else Verb.PEER_MEMORY


def writable(writer: Principal, agent_id: bytes | None, slug: str) -> Project:
    """Return the project `slug` if `writer` may write the memory of `agent_id` in it.

    Raises:
        InsufficientScope: The writer lacks `memory` (its own memory) or `peer_memory` (any other).
        NotFound: The writer has `tenant:memory:write` and the project does not exist.

    """
    if writer.has(TenantScope.MEMORY_WRITE) and slug not in writer.projects:
        raise NotFound
    return writer.require(write_action(writer, agent_id), slug)


def may_read(reader: Principal, agent_id: bytes, project: Project) -> bool:
    """Return whether `reader` may see values in the memory of `agent_id` in this project."""
    return reader.id == agent_id and project in reader.covered(Verb.READ)


def write_one(
    session: Session, writer: Principal, agent_id: bytes, write: Write, *, notify: bool = False
) -> Entry:
    """Write one key of an agent's memory → what it is now. Raises what `write_many` answers."""
    (outcome,) = write_many(session, writer, agent_id, [write], notify=notify)
    if isinstance(outcome, RestanteError):
        raise outcome
    return outcome


def write_many(
    session: Session,
    writer: Principal,
    agent_id: bytes,
    writes: Sequence[Write],
    *,
    notify: bool = False,
) -> list[Entry | RestanteError]:
    """Write different keys → for each what it is now, or why it was not written.

    Why not: VersionConflict, NotFound, TooManyMemoryKeys, PayloadTooLarge. The agent is told by an
    event of each, unless it is the writer; `notify`: then too. Raises NotFound for an agent that is
    unknown, foreign, removed or without the project; RecipientRefused for a writer that is to be told
    itself and does not read the project.
    """
    tells = notify or writer.id != agent_id
    if tells:
        # before anything of it is looked at: it may be another tenant's
        try:
            check_recipients(session, writer, [_notice(agent_id, write) for write in writes])
        except RecipientRefused:
            if writer.id == agent_id:
                raise
            raise NotFound from None  # its path names it: there is no such memory
        lock_inboxes(session, [agent_id])
    revision = lock(session, writer.tenant_id, agent_id)
    rows = find(
        session,
        agent_id,
        {write.place for write in writes},
        values=any(isinstance(write.change, Merge) for write in writes),
    )
    now = database_now(session)
    new = {write.project.id for write in writes if not _is_there(rows.get(write.place))}
    free_space = room(session, agent_id, new)
    outcomes: list[Entry | RestanteError] = []
    written: list[tuple[Write, Entry]] = []
    for write in writes:
        try:
            value = _value(write, rows.get(write.place), free_space)
        except RestanteError as refused:
            outcomes.append(refused)
            continue
        revision += 1
        entry = Entry(write.project.slug, write.key, value, revision, now)
        written.append((write, entry))
        outcomes.append(entry)
    if written:
        places = [(write.place, entry) for write, entry in written]
        save(session, agent_id, places, rows, writer=writer.public_id)
        if tells:
            notices = [_notice(agent_id, write, entry) for write, entry in written]
            publish(session, _teller(writer, written), notices, server_type=EVENT_TYPE)
    return outcomes


def _value(write: Write, row: Any | None, free_space: Counter[bytes]) -> bytes | None:
    """What the key is to be; None: deleted. Or why not."""
    is_there = _is_there(row)
    version = row.revision if row is not None and is_there else None
    if write.expect is not None and not write.expect.holds(version):
        raise VersionConflict(current_version=version)
    match write.change:
        case Delete(must_be_there):
            if must_be_there and not is_there:
                raise NotFound
            return None
        case Put(value):
            pass
        case Merge(patch) if len(patch) > VALUE_BYTES:
            raise PayloadTooLarge(
                f"The merge patch has {len(patch)} bytes, and the limit is {VALUE_BYTES}. "
                "Send several smaller patches.",
                pointer="/merge",
                limit_bytes=VALUE_BYTES,
            )
        case Merge(patch):
            value = merged(row.value if row is not None else None, patch)
    if len(value) > VALUE_BYTES:
        raise PayloadTooLarge(
            f"A value of memory may have {VALUE_BYTES} bytes.", limit_bytes=VALUE_BYTES
        )
    if not is_there:
        if not free_space[write.project.id]:
            raise TooManyMemoryKeys
        free_space[write.project.id] -= 1
    return value


def _is_there(row: Any | None) -> bool:
    return row is not None and row.deleted_at is None


def _notice(agent_id: bytes, write: Write, entry: Entry | None = None) -> Publication:
    """The event that tells of a write; not of the value."""
    told = {"type": EVENT_TYPE, "project": write.project.slug, "key": write.key}
    if entry is not None:
        told["version"] = entry.version  # type: ignore[assignment]  # JSON has several kinds
    return Publication(
        recipients=(agent_id,),
        project=write.project.slug,
        type=EVENT_TYPE,
        payload=orjson.dumps(told),
    )


def _teller(writer: Principal, written: Sequence[tuple[Write, Entry]]) -> Principal:
    """The writer as the producer of these events: who may write may tell of it."""
    slugs = {write.project.slug for write, _ in written}
    return replace(writer, scopes=frozenset(ProjectScope(slug, Verb.PUBLISH) for slug in slugs))


# MERGED restante/coordination/memory_keys
# What a key of memory may be. Pure.

LONGEST = 200

# none of what stands for bytes that were no UTF-8
_KEY = re.compile(r"[^\ufffd\ud800-\udfff]{1,200}")
# what is between slashes; RFC 3986, section 5.2.4, has clients take these out of an address
_DOTS = frozenset({".", ".."})


def check_key(key: str, pointer: str) -> None:
    """ValidationFailed, at the pointer, for a key that memory does not take."""
    if not _KEY.fullmatch(key) or not is_tidy(key):
        raise ValidationFailed.at(
            pointer, f"must be 1 to {LONGEST} characters of UTF-8 without control characters"
        )
    if not _DOTS.isdisjoint(key.split("/")):
        raise ValidationFailed.at(
            pointer, "must have no part . or .. between slashes: no address could name it"
        )
