"""Show rooms to administrators. Reading the content of posts is audited."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import Row, Select, func, null, or_, select

from restante.accounts.operators import Administrator
from restante.accounts.projects import load_projects
from restante.accounts.redaction import RedactedJson
from restante.accounts.tenants import load_redacted_paths
from restante.coordination.rooms import ROOMS, Room
from restante.permissions.roles import Permission
from restante.reporting.content_access import grant_access, has_access
from restante.session import Session
from restante.storage.ids import Prefix, encode_id
from restante.storage.loading import fetch_one
from restante.storage.numbering import Numbering
from restante.storage.pagination import Page, fetch_page
from restante.storage.tables.coordination import room, room_member, room_post


@dataclass(frozen=True, slots=True)
class RoomOverview:
    """A room with its member count, the time of its last post, if any, and its posts' numbers."""

    room: Room
    members: int
    posted_at: datetime | None
    posts: Numbering

    @property
    def public_id(self) -> str:
        """The `room_…` id."""
        return encode_id(Prefix.ROOM, self.room.id)


@dataclass(frozen=True, slots=True)
class ListedPost:
    """A post. `size` is the content's length in bytes, and `content` its redacted JSON, if shown."""

    number: int
    author: str
    created_at: datetime
    size: int
    content: RedactedJson | None


def list_rooms(
    session: Session, administrator: Administrator, *, limit: int, token: str | None = None
) -> Page[RoomOverview]:
    """Return a page of the tenant's rooms, newest first."""
    administrator.require(Permission.EVENTS_READ)
    list_key = ("rooms", administrator.tenant_id.hex())
    query = _select_rooms(administrator)
    page = fetch_page(
        session, query, list_key, by=room.c.room_id, limit=limit, token=token, descending=True
    )
    return Page(_build_overviews(session, administrator.tenant_id, page.items), page.next_token)


def read_room(
    session: Session, administrator: Administrator, room_id: bytes | None
) -> RoomOverview:
    """Return one of the tenant's rooms, or raise NotFound."""
    administrator.require(Permission.EVENTS_READ)
    row = fetch_one(session, _select_rooms(administrator).where(room.c.room_id == room_id))
    return _build_overviews(session, administrator.tenant_id, [row])[0]


def open_room(session: Session, administrator: Administrator, target_room: Room) -> str:
    """Audit that the administrator reads a room's posts, and return the access token."""
    room_id = encode_id(Prefix.ROOM, target_room.id)
    return grant_access(session, administrator, room_id, target=room_id, description="all messages")


def list_room_posts(
    session: Session,
    administrator: Administrator,
    target_room: Room,
    *,
    before: int | None,
    limit: int,
    access_token: str | None = None,
) -> list[ListedPost]:
    """Return the last posts before a number, oldest first. The room must come from `read_room`.

    The contents are included if `access_token` is a valid result of `open_room`.
    """
    administrator.require(Permission.EVENTS_READ)
    room_id, columns = encode_id(Prefix.ROOM, target_room.id), room_post.c
    shown = has_access(session, administrator, room_id, access_token)
    rules = load_redacted_paths(session, administrator) if shown else ()
    query = select(
        columns.number,
        columns.author,
        columns.created_at,
        func.length(columns.content),
        columns.content if shown else null(),
    ).where(columns.room_id == target_room.id)
    if before is not None:
        query = query.where(columns.number < before)
    rows = session.execute(query.order_by(columns.number.desc()).limit(limit)).all()
    return [
        ListedPost(
            number, author, at, size, RedactedJson(content, rules, _POST_PATH) if shown else None
        )
        for number, author, at, size, content in reversed(rows)
    ]


_POST_PATH = ("content",)
"""Redaction rules apply to the event payload, which has the post under `content`."""


def _select_rooms(administrator: Administrator) -> Select[Any]:
    query = ROOMS.select(room.c.project_id, room.c.skips)
    return query.where(room.c.tenant_id == administrator.tenant_id)


def _build_overviews(
    session: Session, tenant_id: bytes, rows: Sequence[Row[Any]]
) -> list[RoomOverview]:
    if not rows:
        return []
    ids = [row.id for row in rows]
    projects = {project.id: project for project in load_projects(session, tenant_id).values()}
    members = session.execute(
        select(room_member.c.room_id, func.count().label("members"))
        .where(room_member.c.room_id.in_(ids))
        .group_by(room_member.c.room_id)
    )
    counts = {result.room_id: result.members for result in members}
    posts = {row.id: Numbering(row.last_number, row.skips) for row in rows}
    is_latest = (
        (room_post.c.room_id == room_id) & (room_post.c.number == numbering.rewind(0))
        for room_id, numbering in posts.items()
    )
    latest = session.execute(
        select(room_post.c.room_id, room_post.c.created_at).where(or_(*is_latest))
    )
    posted = {result.room_id: result.created_at for result in latest}
    return [
        RoomOverview(
            ROOMS.build(row, project=projects[row.project_id]),
            counts.get(row.id, 0),
            posted.get(row.id),
            posts[row.id],
        )
        for row in rows
    ]
