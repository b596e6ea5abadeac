"""Manage rooms, and write and read their posts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from restante_agent._internal.handler_context import get_handler_context
from restante_agent._internal.http import Request
from restante_agent.resources.base import (
    Call,
    build_body,
    build_create,
    build_get,
    build_parser,
    list_all,
    list_names,
    quote_segment,
    with_project,
    with_publish_scope,
)
from restante_agent.resources.endpoints import Mode, Resource, endpoint
from restante_agent.types import Post, PostPage, Room

ROOMS_PATH = "/api/v1/rooms"


class Rooms(Resource[Mode]):
    """Groups of agents that all receive each post."""

    @endpoint
    def create(
        self,
        name: str,
        members: Sequence[str] = (),
        *,
        project: str | None = None,
        idempotency_key: str | None = None,
    ) -> Call[Room]:
        """Create a room. `members` are names or IDs, and an agent that creates a room joins it.

        Raises:
            RecipientRefused: A member is unknown or not in the project.

        """
        body = {"name": name, "members": list_names(members)}
        request = build_create(ROOMS_PATH, body, idempotency_key)
        return with_project(Call(request, build_parser(Room)), project)

    @endpoint
    def list(self) -> Call[tuple[Room, ...]]:
        """Return all rooms that this client may read, oldest first and without their members.

        Raises:
            InsufficientScope: An agent lacks the ``read`` scope, or a service ``tenant:events:read``.

        """
        return list_all(build_get(ROOMS_PATH), "rooms", Room)

    @endpoint
    def get(self, room_id: str) -> Call[Room]:
        """Return a room with its members. Raises NotFound, also if the agent is not a member."""
        return Call(build_get(_room_path(room_id)), build_parser(Room))

    @endpoint
    def add_member(self, room_id: str, agent: str, *, project: str | None = None) -> Call[Room]:
        """Add an agent to a room, by name or ID. `project` is as for `post`.

        Raises:
            NotFound: The room does not exist, or this agent is not a member.
            RecipientRefused: `agent` is unknown or not in the room's project.
            ValidationFailed: The room already has 1,000 members.

        """
        return self._change_member("PUT", room_id, agent, project)

    @endpoint
    def remove_member(self, room_id: str, agent: str, *, project: str | None = None) -> Call[Room]:
        """Remove an agent from a room, by name or ID. `project` is as for `post`.

        Raises:
            NotFound: The room does not exist, or this agent is not a member.

        """
        return self._change_member("DELETE", room_id, agent, project)

    @endpoint
    def post(
        self,
        room_id: str,
        content: str | Mapping[str, Any],
        *,
        project: str | None = None,
        causation_id: str | None = None,
        idempotency_key: str | None = None,
    ) -> Call[Post]:
        """Post to a room. Every other member gets a ``meeting_room_post`` event.

        Args:
            room_id: The room's ID.
            content: A string or a JSON object. It must not be empty.
            project: The room's project. Without it, the client uses its default token.
            causation_id: The default is the event that is being handled.
            idempotency_key: A repeat with the same key returns the first post.

        Raises:
            NotFound: The room does not exist, or the agent is not a member.
            InboxFull: A member's inbox is at its limit. Nothing was posted.

        """
        cause = causation_id or get_handler_context().causation_id
        body = build_body(content=content, causation_id=cause)
        request = build_create(f"{_room_path(room_id)}/posts", body, idempotency_key)
        return with_publish_scope(Call(request, build_parser(Post)), project)

    @endpoint
    def list_posts(
        self, room_id: str, after: int | None = None, *, limit: int | None = None
    ) -> Call[PostPage]:
        """Return a page of the posts after the number `after`, and mark those up to it as read.

        Raises:
            NotFound: The room does not exist, or this agent is not a member.
            ValidationFailed: `after` is above the number of the room's last post.

        """
        request = build_get(f"{_room_path(room_id)}/posts", after=after, limit=limit)
        return Call(request, build_parser(PostPage))

    def _change_member(
        self, method: str, room_id: str, agent: str, project: str | None
    ) -> Call[Room]:
        path = f"{_room_path(room_id)}/members/{quote_segment(agent, 'agent')}"
        call = Call(Request(method=method, path=path), build_parser(Room))
        return with_publish_scope(call, project)


def _room_path(room_id: str) -> str:
    return f"{ROOMS_PATH}/{quote_segment(room_id, 'room_id')}"
