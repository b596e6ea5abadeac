"""Rooms, their members and their posts."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from restante_agent.types.decoding import ApiObject, ListResult


@dataclass(frozen=True, slots=True, kw_only=True)
class RoomMember:
    """A member of a room, and the number of the last post that it has read."""

    agent_id: str
    read_number: int = 0
    joined_at: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Room(ApiObject):
    """A group of agents that all receive each post. `Client.rooms` omits `members` and `read`."""

    room_id: str
    project: str
    name: str
    members: tuple[str, ...] = ()
    read: tuple[RoomMember, ...] = ()
    last_number: int = 0
    created_by: str | None = None
    created_at: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Post(ApiObject):
    """A message in a room. `number` starts at 1, and `content` is a string or a JSON object."""

    post_id: str
    number: int
    author: str
    content: Any = None
    created_at: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PostPage(ListResult[Post]):
    """A page of posts, oldest first. If `has_more` is true, read on after the last `number`."""

    _list_field = "posts"

    posts: tuple[Post, ...]
    has_more: bool = False
