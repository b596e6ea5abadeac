"""Show rooms to administrators. Post content is read separately, because that is audited."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Protocol

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from restante.accounts.operators import Administrator
from restante.accounts.projects import load_projects
from restante.accounts.redaction import redact
from restante.accounts.tenants import load_redacted_paths
from restante.audit.chain import record
from restante.audit.entries import Action, AuditEntry
from restante.coordination.rooms import Room
from restante.errors import NotFound
from restante.permissions.roles import Permission
from restante.storage import pagination
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.coordination import room, room_member, room_post


class RoomRow(Protocol):
    """A stored room."""

    room_id: bytes
    project_id: bytes
    name: str
    created_by: str
    created_at: datetime
    last_number: int


@dataclass(frozen=True, slots=True)
class RoomOverview:
    """A room with its member count and the time of its last post, if any."""

    room: Room
    members: int
    posted_at: datetime | None

    @property
    def public_id(self) -> str:
        """The `room_…` id."""
        return encode_id(Prefix.ROOM, self.room.id)


@dataclass(frozen=True, slots=True)
class PostHeader:
    """A post without its content. `size` is the length of the content in bytes."""

    number: int
    author: str
    created_at: datetime
    size: int


def list_rooms(
    session: Session, administrator: Administrator, *, limit: int, token: str | None = None
) -> tuple[list[RoomOverview], str | None]:
    """Return a page of the tenant's rooms, newest first, and the next page token."""
    administrator.require(Permission.EVENTS_READ)
    token_scope = ("rooms", administrator.tenant_id.hex())
    before = pagination.decode(session, token_scope, token)
    query = select(room).where(room.c.tenant_id == administrator.tenant_id)
    if before is not None:
        query = query.where(room.c.room_id < bytes.fromhex(before))
    connection = session.connection()
    rows = connection.execute(query.order_by(room.c.room_id.desc()).limit(limit + 1)).all()
    page, next_token = pagination.paginate(
        session, token_scope, rows, limit, lambda row: row.room_id.hex()
    )
    return _build_overviews(session, administrator.tenant_id, page), next_token


def read_room(
    session: Session, administrator: Administrator, room_id: bytes | None
) -> RoomOverview:
    """Return one of the tenant's rooms, or raise NotFound."""
    administrator.require(Permission.EVENTS_READ)
    query = select(room).where(
        room.c.tenant_id == administrator.tenant_id, room.c.room_id == room_id
    )
    row = session.connection().execute(query).first()
    if row is None:
        raise NotFound
    return _build_overviews(session, administrator.tenant_id, [row])[0]


def list_post_headers(
    session: Session,
    administrator: Administrator,
    target_room: Room,
    *,
    before: int | None,
    limit: int,
) -> list[PostHeader]:
    """Return the posts before a number, newest first. The room must come from `read_room`."""
    administrator.require(Permission.EVENTS_READ)
    columns = room_post.c
    query = _limit_to_page(
        select(columns.number, columns.author, columns.created_at, func.length(columns.content)),
        target_room,
        before,
        limit,
    )
    return [PostHeader(*row) for row in session.connection().execute(query)]


def read_post_contents(
    session: Session,
    administrator: Administrator,
    target_room: Room,
    *,
    before: int | None,
    limit: int,
) -> dict[int, bytes]:
    """Return the redacted JSON of the same posts by number, and audit the read."""
    administrator.require(Permission.EVENTS_READ)
    query = _limit_to_page(
        select(room_post.c.number, room_post.c.content), target_room, before, limit
    )
    rules = load_redacted_paths(session, administrator)
    contents = {
        row.number: _redact_content(row.content, rules)
        for row in session.connection().execute(query)
    }
    if contents:
        reason = f"posts {min(contents)} to {max(contents)}"
        target = encode_id(Prefix.ROOM, target_room.id)
        by = administrator.audit
        entry = AuditEntry(administrator.tenant_id, by, Action.PAYLOAD_READ, target, reason=reason)
        record(session, entry)
    return contents


def _redact_content(content: bytes, rules: Sequence[str]) -> bytes:
    if not rules:
        return content
    redacted = redact(_PAYLOAD_PREFIX + content + b"}", rules)
    return (
        redacted.removeprefix(_PAYLOAD_PREFIX).removesuffix(b"}")
        if redacted.startswith(_PAYLOAD_PREFIX)
        else redacted
    )


_PAYLOAD_PREFIX = b'{"content":'
"""Redaction rules apply to the event payload, which has the post under `content`."""


def _limit_to_page(query: Any, target_room: Room, before: int | None, limit: int) -> Any:
    query = query.where(room_post.c.room_id == target_room.id)
    if before is not None:
        query = query.where(room_post.c.number < before)
    return query.order_by(room_post.c.number.desc()).limit(limit)


def _build_overviews(
    session: Session, tenant_id: bytes, rows: Sequence[RoomRow]
) -> list[RoomOverview]:
    if not rows:
        return []
    ids = [row.room_id for row in rows]
    projects = {project.id: project for project in load_projects(session, tenant_id).values()}
    connection = session.connection()
    members = connection.execute(
        select(room_member.c.room_id, func.count().label("members"))
        .where(room_member.c.room_id.in_(ids))
        .group_by(room_member.c.room_id)
    )
    counts = {result.room_id: result.members for result in members}
    latest = connection.execute(
        select(room.c.room_id, room_post.c.created_at)
        .join(
            room_post,
            (room_post.c.room_id == room.c.room_id) & (room_post.c.number == room.c.last_number),
        )
        .where(room.c.room_id.in_(ids))
    )
    posted = {result.room_id: result.created_at for result in latest}
    return [
        RoomOverview(
            Room(
                row.room_id,
                projects[row.project_id],
                row.name,
                row.created_by,
                row.created_at,
                row.last_number,
            ),
            counts.get(row.room_id, 0),
            posted.get(row.room_id),
        )
        for row in rows
    ]
