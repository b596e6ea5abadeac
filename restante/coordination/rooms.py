"""Create rooms and manage their members.

A room belongs to a project. It is visible to its members and to services with a tenant-wide scope.
Other agents get NotFound. A service cannot be a member, so its error names the missing scope.
"""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy import Select, delete, func, insert, select, update
from sqlalchemy.orm import Session, joinedload

from restante.accounts import caps
from restante.errors import InsufficientScope, NotFound, ValidationFailed
from restante.ids import new_id
from restante.inbox.events.publication import Publication
from restante.inbox.publishing.recipients import authorize_project, check_recipients
from restante.models.accounts import PrincipalKind
from restante.models.coordination import Room, RoomMember, RoomPost
from restante.models.types import AnySelect
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.storage.clock import database_now
from restante.storage.loading import change_rows, get_or_raise, insert_many
from restante.storage.pagination import Page, fetch_page
from restante.storage.prune import retention_cutoff
from restante.storage.tenant_status import not_suspended
from restante.storage.transaction import retry_on_duplicate

MAX_MEMBERS = 1_000


def select_rooms(tenant_id: bytes) -> Select[Room]:
    """Return a query for a tenant's rooms with their projects."""
    return select(Room).options(joinedload(Room.project)).where(Room.tenant_id == tenant_id)


def create_room(
    session: Session, creator: Principal, *, project: str, name: str, members: Sequence[bytes]
) -> bytes:
    """Create a room and return its id. A creator that is an agent also becomes a member.

    Raises:
        InsufficientScope: The creator may not publish in the project, or lacks a service's scope.
        ValidationFailed: The project is invalid, or there are too many members.
        RecipientRefused: A member cannot receive events in the project.
        LimitReached: The tenant has reached its limit of rooms.
    """
    _require_scope_of_service(creator, ScopeAction.PUBLISH)
    room_project = authorize_project(creator, _empty_publication(project, ()), "")
    agents = list(dict.fromkeys(members))
    if creator.kind is PrincipalKind.AGENT and creator.id not in agents:
        agents.append(creator.id)
    _check_members(session, creator, project, agents)
    caps.ROOMS.reserve(session, creator.tenant_id, Room.__table__)
    room_id, now = new_id(), database_now(session)
    session.add(
        Room(
            room_id=room_id,
            tenant_id=creator.tenant_id,
            project_id=room_project.id,
            name=name,
            created_by=creator.public_id,
            created_at=now,
            empty_since=None if agents else now,
        )
    )
    session.flush()
    rows = [{"room_id": room_id, "agent_id": agent, "joined_at": now} for agent in agents]
    insert_many(session, RoomMember, rows)
    return room_id


def get_room(
    session: Session, caller: Principal, room_id: bytes | None, action: ScopeAction
) -> Room:
    """Return the room if the caller may read or publish in it, as given.

    Raises:
        InsufficientScope: The caller is a service that may not do so in any room.
        NotFound: The room does not exist, or the caller has no access to it.
    """
    _require_scope_of_service(caller, action)
    room = get_or_raise(session, select_rooms(caller.tenant_id).where(Room.room_id == room_id))
    if room.project_id not in _accessible_projects(caller, action) or not (
        _has_tenant_scope(caller, action) or is_member(session, room.id, caller.id)
    ):
        raise NotFound
    return room


def list_rooms(
    session: Session, caller: Principal, *, limit: int, token: str | None = None
) -> Page[Room]:
    """Return a page of the rooms that the caller may read, oldest first."""
    list_key = ("rooms", caller.public_id)
    query = _select_accessible(caller, ScopeAction.READ)
    page = fetch_page(session, query, list_key, by=Room.room_id, limit=limit, token=token)
    return page.map(lambda row: row[0])


def list_named_rooms(
    session: Session, caller: Principal, name: str, action: ScopeAction
) -> list[bytes]:
    """Return the ids of up to two rooms with this name in which the caller may read or publish."""
    query = _select_accessible(caller, action).where(Room.name == name).limit(2)
    return [room.id for room in session.scalars(query)]


def _select_accessible(caller: Principal, action: ScopeAction) -> AnySelect:
    projects = _accessible_projects(caller, action)
    query = select_rooms(caller.tenant_id).where(Room.project_id.in_(sorted(projects)))
    if _has_tenant_scope(caller, action):
        return query
    query = query.join(RoomMember, RoomMember.room_id == Room.room_id)
    return query.where(RoomMember.agent_id == caller.id)


def list_room_members(session: Session, room_id: bytes) -> list[RoomMember]:
    """Return the room's members in the order in which they joined."""
    query = select(RoomMember).where(RoomMember.room_id == room_id)
    return list(session.scalars(query.order_by(RoomMember.joined_at, RoomMember.agent_id)))


def member_ids(session: Session, room_id: bytes) -> list[bytes]:
    """Return the ids of the room's members, sorted."""
    query = select(RoomMember.agent_id).where(RoomMember.room_id == room_id)
    return list(session.scalars(query.order_by(RoomMember.agent_id)))


def add_member(session: Session, caller: Principal, room_id: bytes | None, agent_id: bytes) -> Room:
    """Add an agent to a room, unless it is already a member.

    Raises:
        NotFound: The room does not exist, or the caller may not publish in it.
        RecipientRefused: The agent cannot receive events in the project.
        ValidationFailed: The room already has MAX_MEMBERS members.
    """
    found = get_room(session, caller, room_id, ScopeAction.PUBLISH)
    _check_members(session, caller, found.project.slug, [agent_id])
    # Lock the room row, so that concurrent requests cannot exceed the member limit.
    lock_room(session, found.id)
    if is_member(session, found.id, agent_id):
        return found
    count_query = select(func.count()).where(RoomMember.room_id == found.id)
    if session.execute(count_query).scalar_one() >= MAX_MEMBERS:
        raise ValidationFailed.at(
            "", f"The room has reached the limit of {MAX_MEMBERS} members. Remove a member first."
        )
    joined = {"room_id": found.id, "agent_id": agent_id, "joined_at": database_now(session)}
    with retry_on_duplicate():
        session.execute(insert(RoomMember), joined)
    session.execute(update(Room).where(Room.room_id == found.id).values(empty_since=None))
    return found


def remove_member(
    session: Session, caller: Principal, room_id: bytes | None, agent_id: bytes
) -> Room:
    """Remove an agent from a room, if it is a member. It receives no further posts."""
    found = get_room(session, caller, room_id, ScopeAction.PUBLISH)
    lock_room(session, found.id)
    statement = delete(RoomMember).filter_by(room_id=found.id, agent_id=agent_id)
    if change_rows(session, statement) and not member_ids(session, found.id):
        empty = update(Room).values(empty_since=database_now(session))
        session.execute(empty.where(Room.room_id == found.id))
    return found


def prune_rooms(session: Session) -> int:
    """Delete up to 100 rooms that had no members and no posts for the retention period.

    Returns:
        The number of deleted rooms.
    """
    has_posts = select(RoomPost.number).where(RoomPost.room_id == Room.room_id).exists()
    abandoned = Room.empty_since < retention_cutoff(session), not_suspended(Room), ~has_posts
    oldest = select(Room.room_id).where(*abandoned).order_by(Room.empty_since).limit(100)
    if not (ids := session.scalars(oldest.with_for_update(skip_locked=True)).all()):
        return 0
    # Check again, because a post may have been committed just before the rooms were locked.
    return change_rows(session, delete(Room).where(Room.room_id.in_(ids), *abandoned))


def lock_room(session: Session, room_id: bytes) -> int:
    """Lock a room and return the number of its last post, or raise NotFound."""
    query = select(Room.last_number).where(Room.room_id == room_id)
    return get_or_raise(session, query.with_for_update())


def is_member(session: Session, room_id: bytes, agent_id: bytes) -> bool:
    """Return whether the agent is a member of the room."""
    query = select(RoomMember.agent_id).where(
        RoomMember.room_id == room_id, RoomMember.agent_id == agent_id
    )
    return session.execute(query).first() is not None


def _check_members(
    session: Session, caller: Principal, project: str, members: Sequence[bytes]
) -> None:
    if len(members) > MAX_MEMBERS:
        raise ValidationFailed.at(
            "/members", f"lists {len(members)} members, and the limit for a room is {MAX_MEMBERS}"
        )
    if members:
        check_recipients(session, caller, [_empty_publication(project, members)])


def _empty_publication(project: str, recipients: Sequence[bytes]) -> Publication:
    return Publication(recipients=tuple(recipients), project=project, type="", payload=b"")


_TENANT_SCOPES = {
    ScopeAction.READ: TenantScope.EVENTS_READ,
    ScopeAction.PUBLISH: TenantScope.EVENTS_PUBLISH,
}


def _has_tenant_scope(caller: Principal, action: ScopeAction) -> bool:
    return caller.has(_TENANT_SCOPES[action])


def _require_scope_of_service(caller: Principal, action: ScopeAction) -> None:
    if caller.kind is PrincipalKind.SERVICE and not _has_tenant_scope(caller, action):
        raise InsufficientScope(_TENANT_SCOPES[action].value)


def _accessible_projects(caller: Principal, action: ScopeAction) -> set[bytes]:
    has_all = _has_tenant_scope(caller, action)
    projects = caller.projects.values() if has_all else caller.allowed_projects(action)
    return {project.id for project in projects}
