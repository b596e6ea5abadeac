"""Endpoints for rooms, their members and their posts."""

from __future__ import annotations

from typing import Annotated, Any, ClassVar

from orjson import Fragment
from pydantic import AfterValidator, BeforeValidator, Field, WithJsonSchema
from pydantic_core import PydanticCustomError

from blueprints.api import schemas
from blueprints.api.auth import any_of
from blueprints.api.body_limits import BodyLimit
from blueprints.api.call import Affects, ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint, idempotent
from blueprints.api.fields import (
    AgentAddress,
    ListQuery,
    NextPageToken,
    PrintableText,
    QueryCursor,
    QueryModel,
    RawValue,
    RequestModel,
    ResponseModel,
    Slug,
    parse_query_int,
)
from blueprints.api.parsing import RAW_FIELDS
from blueprints.api.raw_json import RawJson
from blueprints.api.schemas import TimestampText
from blueprints.producers.blueprint import coordination
from blueprints.producers.schemas import CausationId
from restante.accounts.names import resolve_agent_id
from restante.coordination import posts, rooms
from restante.errors import (
    IdempotencyInFlight,
    IdempotencyKeyReused,
    InboxFull,
    PageTokenInvalid,
    PayloadTooLarge,
    RecipientRefused,
)
from restante.inbox.publishing.recipients import report_addresses_as_given, resolve_addresses
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.storage.clock import format_timestamp
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session
from restante_server.extensions import app_state

TAG = "Rooms"
READ_ACCESS = any_of(ScopeAction.READ, TenantScope.EVENTS_READ)
WRITE_ACCESS = any_of(ScopeAction.PUBLISH, TenantScope.EVENTS_PUBLISH)


class CreateRoomRequest(RequestModel):
    """A room to create. An agent that creates a room always becomes a member."""

    project: Slug = Field(description="The project's slug.")
    name: Annotated[PrintableText, Field(min_length=1, max_length=190)] = Field(
        description="The room's name."
    )
    members: Annotated[list[AgentAddress], Field(max_length=rooms.MAX_MEMBERS)] = Field(
        description="The names or IDs of the member agents. Each agent needs a grant in the project."
    )


class RoomMember(ResponseModel):
    """A member of a room, with its read position."""

    agent_id: str
    joined_at: TimestampText
    read_number: int = Field(
        description="The number of the last post that the member has read, or 0."
    )


class Room(ResponseModel):
    """A room and its members, in the order in which they joined."""

    room_id: str
    project: str
    name: str
    members: list[str] = Field(description="The IDs of the member agents.")
    read: list[RoomMember] = Field(description="The read position of each member.")
    created_by: str = Field(description="The ID of the agent or service that created the room.")
    created_at: TimestampText
    last_number: int = Field(description="The number of the latest post, or 0.")


class RoomSummary(ResponseModel):
    """A room without its members."""

    room_id: str
    project: str
    name: str
    created_by: str = Field(description="The ID of the agent or service that created the room.")
    created_at: TimestampText
    last_number: int = Field(description="The number of the latest post, or 0.")


class RoomList(ResponseModel):
    """A page of rooms, oldest first."""

    rooms: list[RoomSummary]
    next_page_token: NextPageToken


ROOM_ID = "room_0198c5a1f3f17e3692a4b6c8dae1f357"
SUMMARY_EXAMPLE: dict[str, Any] = {
    "room_id": ROOM_ID,
    "project": "main",
    "name": "release",
    "created_by": schemas.AGENT_ID,
    "created_at": schemas.CREATED_AT,
    "last_number": 0,
}
ROOM_EXAMPLE: dict[str, Any] = {
    **SUMMARY_EXAMPLE,
    "members": [schemas.AGENT_ID, schemas.WORKER_ID],
    "read": [
        {"agent_id": member, "joined_at": schemas.CREATED_AT, "read_number": 0}
        for member in (schemas.AGENT_ID, schemas.WORKER_ID)
    ],
}


@Endpoint(
    method="POST",
    access=WRITE_ACCESS,
    tag=TAG,
    summary="Create a room",
    description="Creates a room. Its posts are delivered to the members' inboxes, in the same "
    "order for every member.",
    body=CreateRoomRequest,
    examples={
        "basic": {"project": "main", "name": "release", "members": [schemas.WORKER_ID]},
    },
    response=Room,
    response_examples={"created": ROOM_EXAMPLE},
    status=201,
    problems=(RecipientRefused, IdempotencyKeyReused, IdempotencyInFlight),
    idempotent=True,
).route(coordination, "/rooms", changes=Affects.ROOMS)
def create_room(session: Session, request: ApiRequest) -> ApiResponse:
    """Create a room."""
    body: CreateRoomRequest = request.body

    def create() -> str:
        agent_ids = resolve_addresses(session, request.principal.tenant_id, body.members)
        with report_addresses_as_given(agent_ids):
            room_id = rooms.create_room(
                session,
                request.principal,
                project=body.project,
                name=body.name,
                members=list(agent_ids.values()),
            )
        return room_id.hex()

    def render(hex_id: str) -> dict[str, Any]:
        room_id = bytes.fromhex(hex_id)
        return serialize_room(
            session, rooms.find_room(session, request.principal, room_id, ScopeAction.PUBLISH)
        )

    return idempotent(session, request, create, render=render)


@Endpoint(
    method="GET",
    access=READ_ACCESS,
    tag=TAG,
    summary="List rooms",
    description="Returns the rooms that you are a member of. With the `tenant:events:read` "
    "scope, it returns all rooms in the tenant.",
    query=ListQuery,
    response=RoomList,
    response_examples={"basic": {"rooms": [SUMMARY_EXAMPLE], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(coordination, "/rooms")
def list_rooms(session: Session, request: ApiRequest) -> ApiResponse:
    """List the rooms that the caller may read."""
    page, token = rooms.list_rooms(
        session, request.principal, limit=request.query.limit, token=request.query.page_token
    )
    return ApiResponse({"rooms": list(map(_serialize_summary, page)), "next_page_token": token})


@Endpoint(
    method="GET",
    access=READ_ACCESS,
    tag=TAG,
    summary="Get a room",
    description="Returns a room with its members. You must be a member or have the "
    "`tenant:events:read` scope.",
    response=Room,
    response_examples={"basic": ROOM_EXAMPLE},
).route(coordination, "/rooms/<room_id>")
def get_room(session: Session, request: ApiRequest) -> ApiResponse:
    """Return a room with its members."""
    room = rooms.find_room(session, request.principal, _path_room_id(request), ScopeAction.READ)
    return ApiResponse(serialize_room(session, room))


@Endpoint(
    method="PUT",
    access=WRITE_ACCESS,
    tag=TAG,
    summary="Add a room member",
    description="Adds an agent to a room. Any member can add agents. Adding an existing member "
    "has no effect.",
    response=Room,
    response_examples={"basic": ROOM_EXAMPLE},
    problems=(RecipientRefused,),
).route(coordination, "/rooms/<room_id>/members/<agent_id>", changes=Affects.ROOMS)
def add_room_member(session: Session, request: ApiRequest) -> ApiResponse:
    """Add an agent to a room."""
    # Find the room first, so that a caller without access to it learns nothing about agents.
    room = rooms.find_room(session, request.principal, _path_room_id(request), ScopeAction.PUBLISH)
    address = request.path["agent_id"]
    agent_id = resolve_agent_id(session, request.principal.tenant_id, address)
    with report_addresses_as_given({address: agent_id}):
        updated = rooms.add_member(session, request.principal, room.id, agent_id)
    return ApiResponse(serialize_room(session, updated))


@Endpoint(
    method="DELETE",
    access=WRITE_ACCESS,
    tag=TAG,
    summary="Remove a room member",
    description="Removes an agent from a room. Any member can remove itself or another member. "
    "The agent gets no new posts, but keeps the events that it already received.",
    response=Room,
    response_examples={"basic": {**ROOM_EXAMPLE, "members": [], "read": []}},
).route(coordination, "/rooms/<room_id>/members/<agent_id>", changes=Affects.ROOMS)
def remove_room_member(session: Session, request: ApiRequest) -> ApiResponse:
    """Remove an agent from a room."""
    agent_id = resolve_agent_id(session, request.principal.tenant_id, request.path["agent_id"])
    room = rooms.remove_member(session, request.principal, _path_room_id(request), agent_id)
    return ApiResponse(serialize_room(session, room))


def _path_room_id(request: ApiRequest) -> bytes | None:
    """Return the room id from the path, or None if it is malformed."""
    return decode_id(Prefix.ROOM, request.path["room_id"])


def serialize_room(session: Session, room: rooms.Room) -> dict[str, Any]:
    """Serialize a room, loading its members."""
    members = [
        {
            "agent_id": encode_id(Prefix.AGENT, member.agent_id),
            "joined_at": format_timestamp(member.joined_at),
            "read_number": member.read_number,
        }
        for member in rooms.list_room_members(session, room.id)
    ]
    return {
        **_serialize_summary(room),
        "members": [m["agent_id"] for m in members],
        "read": members,
    }


def _serialize_summary(room: rooms.Room) -> dict[str, Any]:
    return {
        "room_id": encode_id(Prefix.ROOM, room.id),
        "project": room.project.slug,
        "name": room.name,
        "created_by": room.created_by,
        "created_at": format_timestamp(room.created_at),
        "last_number": room.last_number,
    }


def _check_content(content: RawJson) -> RawJson:
    if type(content.value) not in (str, dict) or not content.value:
        raise PydanticCustomError(
            "content", "must be a non-empty string or a non-empty JSON object"
        )
    return content


Content = Annotated[
    RawValue,
    AfterValidator(_check_content),
    WithJsonSchema(
        {
            "anyOf": [
                {"type": "string", "minLength": 1},
                {"type": "object", "minProperties": 1},
            ],
            "description": "A non-empty string or JSON object, which is stored byte for byte.",
        }
    ),
]


class CreatePostRequest(RequestModel):
    """The content of a new post."""

    raw_members: ClassVar[frozenset[str]] = RAW_FIELDS | {"content"}

    content: Content
    causation_id: CausationId = None


class RoomPost(ResponseModel):
    """A post in a room."""

    post_id: str
    number: int = Field(description="The post's position in the room, starting at 1.")
    author: str = Field(
        description="The ID of the agent or service that wrote the post, or of the "
        "operator who wrote it in the console."
    )
    content: str | dict[str, Any]
    created_at: TimestampText


class RoomPostList(ResponseModel):
    """A page of posts, oldest first."""

    posts: list[RoomPost]
    has_more: bool


class PostsQuery(QueryModel):
    """The page of posts to return. Posts up to `after` are marked as read."""

    after: QueryCursor = Field(
        default=0,
        description="Return the posts after this number, and mark the posts up to it as read. It "
        "must not exceed the room's `last_number`.",
    )
    limit: Annotated[
        int,
        Field(
            ge=1,
            le=1000,
            description="The maximum number of posts to return. The server returns fewer if "
            "their content exceeds 4 MiB.",
        ),
        BeforeValidator(parse_query_int),
    ] = 10


POST_EXAMPLE: dict[str, Any] = {
    "post_id": "post_0198c5b27c3d7e408f1a2b3c4d5e6f72",
    "number": 1,
    "author": schemas.AGENT_ID,
    "content": "The build is green.",
    "created_at": schemas.CREATED_AT,
}


@Endpoint(
    method="POST",
    access=WRITE_ACCESS,
    tag=TAG,
    summary="Post to a room",
    description="Creates a post. In the same transaction, every member except the author gets a "
    "`meeting_room_post` event with the payload `{type, room_id, post_id, author, content}`. "
    "Members that no longer have a grant in the project are skipped.",
    body=CreatePostRequest,
    examples={
        "text": {"content": POST_EXAMPLE["content"]},
        "object": {"content": {"build": "green"}},
    },
    response=RoomPost,
    response_examples={"created": POST_EXAMPLE},
    status=201,
    problems=(IdempotencyKeyReused, IdempotencyInFlight, InboxFull, PayloadTooLarge),
    idempotent=True,
    body_limit=BodyLimit.PAYLOAD,
).route(coordination, "/rooms/<room_id>/posts", changes=Affects.ROOMS)
def create_room_post(session: Session, request: ApiRequest) -> ApiResponse:
    """Post to a room."""
    room_id, max_bytes = _path_room_id(request), app_state().settings.payload_limit_bytes

    def create() -> int:
        body: CreatePostRequest = request.body
        return posts.add_post(
            session,
            request.principal,
            room_id,
            body.content.text,
            max_bytes=max_bytes,
            causation_id=body.causation_id,
        )

    def render(number: int) -> dict[str, Any]:
        return _serialize_post(posts.read_post(session, room_id or b"", number))

    return idempotent(session, request, create, render=render, ignored_field="causation_id")


@Endpoint(
    method="GET",
    access=READ_ACCESS,
    tag=TAG,
    summary="List a room's posts",
    description="Returns the posts after a given number, oldest first. For a member, `after` "
    "also advances its `read_number`, which other members can see.\n\n"
    "Posts are kept for the event retention period, and their numbers are never reused. If the "
    "first number is greater than `after` + 1, the posts in between have been deleted.",
    query=PostsQuery,
    response=RoomPostList,
    response_examples={"basic": {"posts": [POST_EXAMPLE], "has_more": False}},
).route(coordination, "/rooms/<room_id>/posts")
def list_room_posts(session: Session, request: ApiRequest) -> ApiResponse:
    """List a room's posts after a given number."""
    page, has_more = posts.list_posts(
        session,
        request.principal,
        _path_room_id(request),
        after=request.query.after,
        limit=request.query.limit,
    )
    return ApiResponse({"posts": list(map(_serialize_post, page)), "has_more": has_more})


def _serialize_post(post: posts.Post) -> dict[str, Any]:
    return {
        "post_id": encode_id(Prefix.POST, post.id),
        "number": post.number,
        "author": post.author,
        "content": Fragment(post.content),
        "created_at": format_timestamp(post.created_at),
    }
