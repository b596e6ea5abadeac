"""Release the rooms of a removed client."""

from __future__ import annotations

from sqlalchemy import delete, exists, select, update
from sqlalchemy.orm import Session

from restante.models.coordination import Room, RoomMember, RoomPost
from restante.storage.clock import database_now


def release_rooms(session: Session, tenant_id: bytes, client_id: bytes, public_id: str) -> None:
    """Take a removed client out of its rooms, so that they do not count towards the cap forever.

    Its own rooms are deleted at once if they have no members and no posts. Retention deletes the
    other rooms that are left without members.
    """
    is_own, is_member = Room.created_by == public_id, RoomMember.agent_id == client_id
    has_members = exists().where(RoomMember.room_id == Room.room_id)
    has_posts = exists().where(RoomPost.room_id == Room.room_id)
    rooms = select(Room.room_id)
    found = rooms.where(Room.tenant_id == tenant_id, is_own | has_members.where(is_member))
    is_affected = Room.room_id.in_(session.scalars(found).all())
    session.execute(rooms.where(is_affected).with_for_update())
    session.execute(delete(RoomMember).where(is_member))
    session.execute(delete(Room).where(is_affected, is_own, ~has_members, ~has_posts))
    session.execute(
        update(Room)
        .where(is_affected, ~has_members, Room.empty_since.is_(None))
        .values(empty_since=database_now(session))
    )
