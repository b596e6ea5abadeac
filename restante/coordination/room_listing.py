"""List a tenant's rooms for its administrators."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import func, or_, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.coordination.rooms import select_rooms
from restante.models.coordination import Room, RoomMember, RoomPost
from restante.permissions.roles import Permission
from restante.storage.numbering import Numbering
from restante.storage.pagination import Page, fetch_page


@dataclass(frozen=True, slots=True)
class RoomOverview:
    """A room with its numbers of members and posts, and the time of its last post, if any."""

    room: Room
    members: int
    posted_at: datetime | None
    posts: int


def list_rooms(
    session: Session, admin: AdminCaller, *, limit: int, token: str | None = None
) -> Page[RoomOverview]:
    """Return a page of the tenant's rooms, newest first."""
    admin.require(Permission.EVENTS_READ)
    list_key = ("rooms", admin.tenant_id.hex())
    query = select_rooms(admin.tenant_id)
    page = fetch_page(
        session,
        query,
        list_key,
        by=Room.room_id,
        limit=limit,
        token=token,
        descending=True,
    )
    return Page(_build_overviews(session, [row[0] for row in page.items]), page.next_token)


def _build_overviews(session: Session, rows: Sequence[Room]) -> list[RoomOverview]:
    if not rows:
        return []
    ids = [row.id for row in rows]
    members = session.execute(
        select(RoomMember.room_id, func.count().label("members"))
        .where(RoomMember.room_id.in_(ids))
        .group_by(RoomMember.room_id)
    )
    counts = {result.room_id: result.members for result in members}
    posts = {row.id: Numbering(row.last_number, row.skips) for row in rows}
    is_latest = (
        (RoomPost.room_id == room_id) & (RoomPost.number == numbering.step_back(0))
        for room_id, numbering in posts.items()
    )
    latest = session.execute(select(RoomPost.room_id, RoomPost.created_at).where(or_(*is_latest)))
    posted = {result.room_id: result.created_at for result in latest}
    return [
        RoomOverview(
            row,
            counts.get(row.id, 0),
            posted.get(row.id),
            posts[row.id].count(),
        )
        for row in rows
    ]
