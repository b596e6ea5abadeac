"""Endpoints for rooms, their members and their posts."""

from __future__ import annotations

from typing import Annotated, Any, ClassVar

from orjson import Fragment
from pydantic import AfterValidator, AliasPath, Field, WithJsonSchema
from pydantic_core import PydanticCustomError
from sqlalchemy.orm import Session

from blueprints.api_common import (
    ApiRequest,
    ApiResponse,
    BodyLimit,
    Router,
    fields,
    responses,
    schemas,
)
from blueprints.api_common.auth import PUBLISH_ACCESS, any_of
from blueprints.api_common.idempotency import run_once
from blueprints.api_common.parsing import RAW_FIELDS
from blueprints.api_common.raw_json import RawJson
from blueprints.producers.blueprint import coordination
from blueprints.producers.schemas import CausationId
from restante.accounts.names import resolve_agent_id
from restante.coordination import posts, rooms
from restante.errors import InboxFull, LimitReached, PayloadTooLarge, RecipientRefused
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.publishing.recipients import report_addresses_as_given, resolve_addresses
from restante.models.coordination import Room as RoomModel
from restante.models.coordination import RoomPost as RoomPostModel
from restante.permissions.scopes import ScopeAction, TenantScope
from restante_server.extensions import app_state

router = Router(coordination, tag="Rooms")


READ_ACCESS = any_of(ScopeAction.READ, TenantScope.EVENTS_READ)


class CreateRoomRequest(fields.RequestModel):
    """A room to create. An agent that creates a room always becomes a member."""

    project: fields.OptionalProject = None
    name: Annotated[fields.PrintableText, Field(min_length=1, max_length=190)] = Field(
        description="The room's name."
    )
    members: Annotated[list[fields.AgentAddress], Field(max_length=rooms.MAX_MEMBERS)] = Field(
        default=[],
        description="The names or IDs of the member agents. Each agent needs a grant in the project.",
    )


class RoomMember(responses.ResponseModel):
    """A member of a room, with its read position."""

    agent_id: responses.AgentId
    joined_at: responses.UtcTimestamp
    read_number: int = Field(
        description="The number of the last post that the member has read, or 0."
    )


class RoomSummary(responses.ResponseModel):
    """A room without its members."""

    room_id: responses.RoomId = Field(validation_alias="id")
    project: str = Field(validation_alias=AliasPath("project", "slug"))
    name: str
    created_by: str = Field(description="The ID of the agent or service that created the room.")
    created_at: responses.UtcTimestamp
    last_number: int = Field(description="The number of the latest post, or 0.")


class Room(RoomSummary):
    """A room and its members, in the order in which they joined."""

    members: list[str] = Field(description="The IDs of the member agents.")
    read: list[RoomMember] = Field(description="The read position of each member.")


class RoomList(responses.ResponseModel):
    """A page of rooms, oldest first."""

    rooms: responses.PageItems[RoomSummary]
    next_page_token: responses.NextPageToken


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


@router.post(
    "/rooms",
    access=PUBLISH_ACCESS,
    summary="Create a room",
    description="Creates a room. Its posts are delivered to the members' inboxes, in the same "
    "order for every member.",
    examples={
        "basic": {"name": "release", "members": [schemas.WORKER_ID]},
    },
    response_examples={"created": ROOM_EXAMPLE},
    status=201,
    problems=(LimitReached, RecipientRefused),
    idempotent=True,
)
def create_room(session: Session, call: ApiRequest, body: CreateRoomRequest) -> ApiResponse[Room]:
    """Create a room."""

    def create() -> str:
        agent_ids = resolve_addresses(session, call.principal.tenant_id, body.members)
        with report_addresses_as_given(agent_ids):
            project = call.principal.resolve_project(body.project)
            values: dict[str, Any] = dict(body, project=project, members=list(agent_ids.values()))
            return rooms.create_room(session, call.principal, **values).hex()

    room_id = bytes.fromhex(run_once(session, call, create))
    room = rooms.get_room(session, call.principal, room_id, ScopeAction.PUBLISH)
    return ApiResponse(serialize_room(session, room), 201)


@router.get(
    "/rooms",
    access=READ_ACCESS,
    summary="List rooms",
    description="Returns the rooms that you are a member of. With the `tenant:events:read` "
    "scope, it returns all rooms in the tenant.",
    response_examples={"basic": {"rooms": [SUMMARY_EXAMPLE], "next_page_token": None}},
)
def list_rooms(session: Session, call: ApiRequest, query: fields.ListQuery) -> RoomList:
    """List the rooms that the caller may read."""
    page = rooms.list_rooms(session, call.principal, **query.paging)
    return RoomList.of(page)


@router.get(
    "/rooms/<room_id>",
    access=READ_ACCESS,
    summary="Get a room",
    description="Returns a room with its members. You must be a member or have the "
    "`tenant:events:read` scope.",
    response_examples={"basic": ROOM_EXAMPLE},
)
def get_room(session: Session, call: ApiRequest, room_id: str) -> ApiResponse[Room]:
    """Return a room with its members."""
    raw_id = decode_id(Prefix.ROOM, room_id)
    room = rooms.get_room(session, call.principal, raw_id, ScopeAction.READ)
    return ApiResponse(serialize_room(session, room))


@router.put(
    "/rooms/<room_id>/members/<agent_id>",
    access=PUBLISH_ACCESS,
    summary="Add a room member",
    description="Adds an agent to a room. Any member can add agents. Adding an existing member "
    "has no effect.",
    response_examples={"basic": ROOM_EXAMPLE},
    problems=(RecipientRefused,),
)
def add_room_member(
    session: Session, call: ApiRequest, room_id: str, agent_id: str
) -> ApiResponse[Room]:
    """Add an agent to a room."""
    raw_id = decode_id(Prefix.ROOM, room_id)
    # Find the room first, so that a caller without access to it learns nothing about agents.
    room = rooms.get_room(session, call.principal, raw_id, ScopeAction.PUBLISH)
    member_id = resolve_agent_id(session, call.principal.tenant_id, agent_id)
    with report_addresses_as_given({agent_id: member_id}):
        updated = rooms.add_member(session, call.principal, room.id, member_id)
    return ApiResponse(serialize_room(session, updated))


@router.delete(
    "/rooms/<room_id>/members/<agent_id>",
    access=PUBLISH_ACCESS,
    summary="Remove a room member",
    description="Removes an agent from a room. Any member can remove itself or another member. "
    "The agent gets no new posts, but keeps the events that it already received.",
    response_examples={"basic": {**ROOM_EXAMPLE, "members": [], "read": []}},
)
def remove_room_member(
    session: Session, call: ApiRequest, room_id: str, agent_id: str
) -> ApiResponse[Room]:
    """Remove an agent from a room."""
    member_id = resolve_agent_id(session, call.principal.tenant_id, agent_id)
    room = rooms.remove_member(session, call.principal, decode_id(Prefix.ROOM, room_id), member_id)
    return ApiResponse(serialize_room(session, room))


def serialize_room(session: Session, room: RoomModel) -> dict[str, Any]:
    """Serialize a room, loading its members. They come last, unlike in the `Room` schema."""
    read = [RoomMember.of(member).to_dict() for member in rooms.list_room_members(session, room.id)]
    members = [member["agent_id"] for member in read]
    return {**RoomSummary.of(room).to_dict(), "members": members, "read": read}


def _check_content(content: RawJson) -> RawJson:
    if type(content.value) not in (str, dict) or not content.value:
        raise PydanticCustomError(
            "content", "must be a non-empty string or a non-empty JSON object"
        )
    return content


Content = Annotated[
    fields.RawValue,
    AfterValidator(_check_content),
    WithJsonSchema(
        {"description": "A non-empty string or JSON object, which is stored byte for byte."}
    ),
]


class CreatePostRequest(fields.RequestModel):
    """The content of a new post."""

    raw_members: ClassVar[frozenset[str]] = RAW_FIELDS | {"content"}

    content: Content
    causation_id: CausationId = None


class RoomPost(responses.ResponseModel):
    """A post in a room."""

    post_id: str
    number: int = Field(description="The post's position in the room, starting at 1.")
    author: str = Field(
        description="The ID of the agent or service that wrote the post, or of the "
        "person who wrote it in the console."
    )
    content: Any = Field(description="A string or a JSON object.")
    created_at: responses.UtcTimestamp


class RoomPostList(responses.ResponseModel):
    """A page of posts, oldest first."""

    posts: list[RoomPost]
    has_more: bool


class PostsQuery(fields.QueryModel):
    """The page of posts to return. Posts up to `after` are marked as read."""

    after: fields.QueryCursor = Field(
        default=0,
        description="Return the posts after this number, and mark the posts up to it as read. It "
        "must not exceed the room's `last_number`.",
    )
    limit: fields.QueryLimit = Field(
        default=10,
        description="The maximum number of posts to return. The server returns fewer if "
        "their content exceeds 4 MiB.",
    )


POST_EXAMPLE: dict[str, Any] = {
    "post_id": "post_0198c5b27c3d7e408f1a2b3c4d5e6f72",
    "number": 1,
    "author": schemas.AGENT_ID,
    "content": "The build is green.",
    "created_at": schemas.CREATED_AT,
}


@router.post(
    "/rooms/<room_id>/posts",
    access=PUBLISH_ACCESS,
    summary="Post to a room",
    description="Creates a post. In the same transaction, every member except the author gets a "
    "`meeting_room_post` event with the payload `{type, room_id, post_id, author, content}`. "
    "Members that no longer have a grant in the project are skipped.",
    examples={
        "text": {"content": POST_EXAMPLE["content"]},
        "object": {"content": {"build": "green"}},
    },
    response_examples={"created": POST_EXAMPLE},
    status=201,
    problems=(InboxFull, PayloadTooLarge),
    idempotent=True,
    body_limit=BodyLimit.PAYLOAD,
)
def create_room_post(
    session: Session, call: ApiRequest, room_id: str, body: CreatePostRequest
) -> ApiResponse[RoomPost]:
    """Post to a room."""
    raw_id, max_bytes = decode_id(Prefix.ROOM, room_id), app_state().settings.payload_limit_bytes

    def create() -> int:
        return posts.add_post(
            session,
            call.principal,
            raw_id,
            body.content.text,
            max_bytes=max_bytes,
            causation_id=body.causation_id,
        )

    number = run_once(session, call, create, ignored_field="causation_id")
    return ApiResponse(_serialize_post(posts.read_post(session, raw_id or b"", number)), 201)


@router.get(
    "/rooms/<room_id>/posts",
    access=READ_ACCESS,
    summary="List a room's posts",
    description="Returns the posts after a given number, oldest first. For a member, `after` "
    "also advances its `read_number`, which other members can see.\n\n"
    "Posts are kept for the event retention period, and their numbers are never reused. If the "
    "first number is greater than `after` + 1, the posts in between have been deleted.",
    response_examples={"basic": {"posts": [POST_EXAMPLE], "has_more": False}},
)
def list_room_posts(
    session: Session, call: ApiRequest, room_id: str, query: PostsQuery
) -> ApiResponse[RoomPostList]:
    """List a room's posts after a given number."""
    raw_id = decode_id(Prefix.ROOM, room_id)
    page, has_more = posts.list_posts(
        session, call.principal, raw_id, after=query.after, limit=query.limit
    )
    return ApiResponse({"posts": list(map(_serialize_post, page)), "has_more": has_more})


def _serialize_post(post: RoomPostModel) -> dict[str, Any]:
    post_id = encode_id(Prefix.POST, post.post_id)
    return RoomPost.of(post, post_id=post_id, content=Fragment(post.content)).to_dict()
