"""Rooms and who is in them (contract 6.2)."""

from __future__ import annotations

from typing import Annotated, Any, ClassVar

from orjson import Fragment
from pydantic import AfterValidator, BeforeValidator, Field, WithJsonSchema
from pydantic_core import PydanticCustomError

from blueprints.api import schemas
from blueprints.api.auth import any_of
from blueprints.api.body_limits import BodyLimit
from blueprints.api.call import Affects, Call, Reply
from blueprints.api.endpoint import Endpoint, once
from blueprints.api.fields import (
    Answer,
    Body,
    IdText,
    ListQuery,
    Query,
    QueryCursor,
    RawValue,
    Slug,
    Tidy,
    digits,
)
from blueprints.api.parsing import RAW
from blueprints.api.raw_json import Raw
from blueprints.api.schemas import WireInstant
from blueprints.producers.blueprint import coordination
from restante.coordination import posts, rooms
from restante.errors import (
    IdempotencyInFlight,
    IdempotencyKeyReused,
    InboxFull,
    PageTokenInvalid,
    PayloadTooLarge,
    RecipientRefused,
)
from restante.inbox.envelope import instant
from restante.permissions.scopes import TenantScope, Verb
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session
from restante_server.extensions import house

# MERGED blueprints/coordination/rooms

TAG = "Rooms"
READERS = any_of(Verb.READ, TenantScope.EVENTS_READ)
WRITERS = any_of(Verb.PUBLISH, TenantScope.EVENTS_PUBLISH)


class RoomBody(Body):
    """A room to be. An agent that makes one is in it, whether it names itself or not."""

    project: Slug
    name: Annotated[Tidy, Field(min_length=1, max_length=190)]
    members: Annotated[
        list[IdText],
        Field(
            max_length=rooms.MOST_MEMBERS, description="Agents of the tenant that have the project."
        ),
    ]


class Member(Answer):
    """An agent of the room."""

    agent_id: str
    joined_at: WireInstant
    read_number: int = Field(description="The post after which it last asked for more; 0: none.")


class Room(Answer):
    """A room and who is in it, in the order in which they came."""

    room_id: str
    project: str
    name: str
    members: list[str]
    read: list[Member] = Field(description="How far each has read.")
    created_by: str
    created_at: WireInstant
    last_number: int = Field(description="Of its latest post; 0: there is none.")


class RoomSummary(Answer):
    """A room without its members."""

    room_id: str
    project: str
    name: str
    created_by: str
    created_at: WireInstant
    last_number: int


class Rooms(Answer):
    """A page of rooms, the oldest first."""

    rooms: list[RoomSummary]
    next_page_token: str | None


ROOM_ID = "room_0198c5a1f3f17e3692a4b6c8dae1f357"
SUMMARY: dict[str, Any] = {
    "room_id": ROOM_ID,
    "project": "main",
    "name": "release",
    "created_by": schemas.AGENT_ID,
    "created_at": schemas.CREATED_AT,
    "last_number": 0,
}
ROOM: dict[str, Any] = {
    **SUMMARY,
    "members": [schemas.AGENT_ID, schemas.WORKER_ID],
    "read": [
        {"agent_id": member, "joined_at": schemas.CREATED_AT, "read_number": 0}
        for member in (schemas.AGENT_ID, schemas.WORKER_ID)
    ],
}


@Endpoint(
    method="POST",
    access=WRITERS,
    tag=TAG,
    summary="Create a room",
    description="Posts in it reach every member's inbox, in one order.",
    body=RoomBody,
    examples={
        "two": {"project": "main", "name": "release", "members": [schemas.WORKER_ID]},
    },
    answer=Room,
    answer_examples={"made": ROOM},
    status=201,
    problems=(RecipientRefused, IdempotencyKeyReused, IdempotencyInFlight),
    creates=True,
).route(coordination, "/rooms", changes=Affects.ROOMS)
def create_room(session: Session, call: Call) -> Reply:
    """Make one."""
    asked: RoomBody = call.body

    def create() -> str:
        made = rooms.create_room(
            session,
            call.principal,
            project=asked.project,
            name=asked.name,
            members=[agent_named(named) for named in asked.members],
        )
        return made.hex()

    def render(made: str) -> dict[str, Any]:
        room_id = bytes.fromhex(made)
        return shown_room(session, rooms.find_room(session, call.principal, room_id, Verb.PUBLISH))

    return once(session, call, create, render=render)


@Endpoint(
    method="GET",
    access=READERS,
    tag=TAG,
    summary="List rooms",
    description="Those one is in; with `tenant:events:read` all of the tenant.",
    query=ListQuery,
    answer=Rooms,
    answer_examples={"one": {"rooms": [SUMMARY], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(coordination, "/rooms")
def list_rooms(session: Session, call: Call) -> Reply:
    """A page of them."""
    found, token = rooms.list_rooms(
        session, call.principal, limit=call.query.limit, token=call.query.page_token
    )
    return Reply({"rooms": list(map(_summary, found)), "next_page_token": token})


@Endpoint(
    method="GET",
    access=READERS,
    tag=TAG,
    summary="Read a room",
    description="For its members, and with `tenant:events:read`.",
    answer=Room,
    answer_examples={"one": ROOM},
).route(coordination, "/rooms/<room_id>")
def read_room(session: Session, call: Call) -> Reply:
    """One."""
    found = rooms.find_room(session, call.principal, room_of(call), Verb.READ)
    return Reply(shown_room(session, found))


@Endpoint(
    method="PUT",
    access=WRITERS,
    tag=TAG,
    summary="Let an agent into a room",
    description="Any member may. One that is in stays as it is.",
    answer=Room,
    answer_examples={"one": ROOM},
    problems=(RecipientRefused,),
).route(coordination, "/rooms/<room_id>/members/<agent_id>", changes=Affects.ROOMS)
def add_member(session: Session, call: Call) -> Reply:
    """In."""
    # whether there is such a room comes first: who does not see it learns nothing of agents
    within = rooms.find_room(session, call.principal, room_of(call), Verb.PUBLISH)
    agent_id = agent_named(call.path["agent_id"])
    found = rooms.add_member(session, call.principal, within.id, agent_id)
    return Reply(shown_room(session, found))


@Endpoint(
    method="DELETE",
    access=WRITERS,
    tag=TAG,
    summary="Let an agent out of a room",
    description="Any member may, and may leave. Posts from then on do not reach it; what it has stays.",
    answer=Room,
    answer_examples={"one": {**ROOM, "members": [], "read": []}},
).route(coordination, "/rooms/<room_id>/members/<agent_id>", changes=Affects.ROOMS)
def remove_member(session: Session, call: Call) -> Reply:
    """Out."""
    agent_id = decode_id(Prefix.AGENT, call.path["agent_id"]) or b""
    found = rooms.remove_member(session, call.principal, room_of(call), agent_id)
    return Reply(shown_room(session, found))


def room_of(call: Call) -> bytes | None:
    """The id of the path's room; None: nobody's."""
    return decode_id(Prefix.ROOM, call.path["room_id"])


def agent_named(text: str) -> bytes:
    """The agent of an id that is to be let in; one that does not decode is refused like an unknown one."""
    raw = decode_id(Prefix.AGENT, text)
    if raw is None:
        raise RecipientRefused(recipients=[text])
    return raw


def shown_room(session: Session, room: rooms.Room) -> dict[str, Any]:
    """As JSON has it."""
    members = [
        {
            "agent_id": encode_id(Prefix.AGENT, member.agent_id),
            "joined_at": instant(member.joined_at),
            "read_number": member.read_number,
        }
        for member in rooms.members_of(session, room.id)
    ]
    return {**_summary(room), "members": [m["agent_id"] for m in members], "read": members}


def _summary(room: rooms.Room) -> dict[str, Any]:
    return {
        "room_id": encode_id(Prefix.ROOM, room.id),
        "project": room.project.slug,
        "name": room.name,
        "created_by": room.created_by,
        "created_at": instant(room.created_at),
        "last_number": room.last_number,
    }


# MERGED blueprints/coordination/posts
# What is said in a room (contract 6.2).


def _says_something(content: Raw) -> Raw:
    if type(content.value) not in (str, dict) or not content.value:
        raise PydanticCustomError("content", "Input should be a text or an object, and not empty")
    return content


Content = Annotated[
    RawValue,
    AfterValidator(_says_something),
    WithJsonSchema(
        {
            "anyOf": [
                {"type": "string", "minLength": 1},
                {"type": "object", "minProperties": 1},
            ],
            "description": "A text, or an object; kept byte for byte.",
        }
    ),
]


class PostBody(Body):
    """What is said."""

    raw_members: ClassVar[frozenset[str]] = RAW | {"content"}

    content: Content


class Post(Answer):
    """Something said in a room."""

    post_id: str
    number: int = Field(description="Its place in the room: ascending.")
    author: str = Field(description="The agent's or service's id.")
    content: str | dict[str, Any]
    created_at: WireInstant


class Posts(Answer):
    """Posts in the order of their numbers."""

    posts: list[Post]
    has_more: bool


class PostsQuery(Query):
    """After which post. Asking says that all up to it is read."""

    after: Annotated[
        QueryCursor,
        Field(
            description="The number of a post; of a member it becomes its `read_number`, which never goes "
            "back. Beyond the room's last post it is refused."
        ),
    ] = 0
    limit: Annotated[
        int,
        Field(
            ge=1,
            le=1000,
            description="The maximum number of posts to return. A page also ends at 4 MiB of content.",
        ),
        BeforeValidator(digits),
    ] = 10


POST: dict[str, Any] = {
    "post_id": "post_0198c5b27c3d7e408f1a2b3c4d5e6f72",
    "number": 1,
    "author": schemas.AGENT_ID,
    "content": "The build is green.",
    "created_at": schemas.CREATED_AT,
}


@Endpoint(
    method="POST",
    access=WRITERS,
    tag=TAG,
    summary="Post in a room",
    description="Every member but the author gets an event of type `meeting_room_post` in the same "
    "transaction, with the payload `{type, room_id, post_id, author, content}`. "
    "A member that has lost the project is passed over.",
    body=PostBody,
    examples={"text": {"content": POST["content"]}, "object": {"content": {"build": "green"}}},
    answer=Post,
    answer_examples={"made": POST},
    status=201,
    problems=(IdempotencyKeyReused, IdempotencyInFlight, InboxFull, PayloadTooLarge),
    creates=True,
    body_limit=BodyLimit.PAYLOAD,
).route(coordination, "/rooms/<room_id>/posts", changes=Affects.ROOMS)
def add_post(session: Session, call: Call) -> Reply:
    """Say it."""
    room_id, most = room_of(call), house().settings.payload_limit_bytes

    def create() -> int:
        content = call.body.content.text
        return posts.add_post(session, call.principal, room_id, content, most_bytes=most)

    def render(number: int) -> dict[str, Any]:
        return _shown(posts.read_post(session, room_id or b"", number))

    return once(session, call, create, render=render)


@Endpoint(
    method="GET",
    access=READERS,
    tag=TAG,
    summary="Read posts",
    description="Those with a greater number, ascending. They are kept for as long as events; numbers are "
    "never given again, so that a first one beyond the next says that older ones are gone. What a member "
    "gives as `after` it has read: others see it as its `read_number`.",
    query=PostsQuery,
    answer=Posts,
    answer_examples={"one": {"posts": [POST], "has_more": False}},
).route(coordination, "/rooms/<room_id>/posts")
def list_posts(session: Session, call: Call) -> Reply:
    """A page of them."""
    found, has_more = posts.list_posts(
        session,
        call.principal,
        room_of(call),
        after=call.query.after,
        limit=call.query.limit,
    )
    return Reply({"posts": list(map(_shown, found)), "has_more": has_more})


def _shown(post: posts.Post) -> dict[str, Any]:
    return {
        "post_id": encode_id(Prefix.POST, post.id),
        "number": post.number,
        "author": post.author,
        "content": Fragment(post.content),
        "created_at": instant(post.created_at),
    }
