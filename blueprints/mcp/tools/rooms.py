"""The tools for rooms, in which every member gets each post."""

from __future__ import annotations

from functools import partial

from blueprints.api_common.idempotency import REPLAY_HEADERS
from blueprints.mcp.tools.arguments import (
    After,
    CauseLease,
    IdempotencyKey,
    JsonValue,
    Limit,
    PageToken,
    Room,
)
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.errors import ToolFailure, explain_not_found
from blueprints.mcp.tools.publishing import LOOP_STOPPED, REPEATED, load_cause, sending_once
from blueprints.mcp.tools.results import PAGE_SIZE, Result, build_source, describe_next_page
from blueprints.model_text.events import Event
from blueprints.model_text.untrusted import Untrusted
from restante.coordination.rooms import get_room, list_named_rooms
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.publishing.hops import check_hops
from restante.permissions.scopes import ScopeAction

_MISSING = "You are not a member of a room with the name or ID {!r}."
_FIND_ROOM_STEP = "Nothing was changed. Call rooms to list your rooms and their IDs."


def rooms(context: ToolContext, page_token: PageToken = None) -> Result:
    """List the rooms that you are a member of."""
    query = {"page_token": page_token}
    page = context.call("coordination.list_rooms", query=query | {"limit": PAGE_SIZE}).content
    names = ("room_id", "project", "name", "last_number")
    entries = [{name: room[name] for name in names} for room in page["rooms"]]
    step = "Call room_read or room_post with a room_id." if entries else "You are in no room."
    return {
        "untrusted_content": entries and Untrusted.of(entries, source=build_source("rooms", query)),
        **describe_next_page(page["next_page_token"], step),
    }


def room_read(context: ToolContext, room_id: Room, after: After = 0, limit: Limit = 20) -> Result:
    """Read the posts of a room, oldest first."""
    room_id = _resolve_room(context, room_id, ScopeAction.READ)
    path, query = {"room_id": room_id}, {"after": after, "limit": limit}
    with explain_not_found(_MISSING.format(room_id), _FIND_ROOM_STEP):
        page = context.call("coordination.list_room_posts", path, query=query).content
    names = ("number", "author", "created_at", "content")
    posts = [{name: post[name] for name in names} for post in page["posts"]]
    last_number = posts[-1]["number"] if posts else after
    content = Untrusted.of(posts, source=build_source("room_read", path | query))
    return {
        "last_number": last_number,
        "untrusted_content": posts and content,
        "next": f"Call room_read with after={last_number} for more posts."
        if page["has_more"]
        else "There are no more posts.",
    }


def room_post(
    context: ToolContext,
    room_id: Room,
    payload: JsonValue,
    lease: CauseLease = None,
    idempotency_key: IdempotencyKey = None,
) -> Result:
    """Post to a room. Every other member gets the post as an event."""
    cause = load_cause(context, lease)
    room_id = _resolve_room(context, room_id, ScopeAction.PUBLISH)
    with (
        explain_not_found(_MISSING.format(room_id), _FIND_ROOM_STEP),
        sending_once(idempotency_key) as key,
    ):
        is_loop = cause is not None and _exceeds_loop_limit(context, room_id, cause)
        response = context.call(
            "coordination.create_room_post",
            {"room_id": room_id},
            body={"content": payload, "causation_id": cause and cause["event_id"]},
            headers={"Idempotency-Key": key},
        )
    step = LOOP_STOPPED.strip() if is_loop else "The post is in the room."
    return {
        "post_id": response.content["post_id"],
        "number": response.content["number"],
        "next": REPEATED + step if response.headers == REPLAY_HEADERS else step,
    }


def _resolve_room(context: ToolContext, room: str, action: ScopeAction) -> str:
    """Return the ID for a room's name or ID. Raises ToolFailure unless exactly one room matches."""
    if decode_id(Prefix.ROOM, room):
        return room
    found = context.run(partial(list_named_rooms, name=room, action=action))
    if len(found) > 1:
        raise ToolFailure(f"Several of your rooms have the name {room!r}.", _FIND_ROOM_STEP)
    if not found:
        raise ToolFailure(_MISSING.format(room), _FIND_ROOM_STEP)
    return encode_id(Prefix.ROOM, found[0])


def _exceeds_loop_limit(context: ToolContext, room_id: str, cause: Event) -> bool:
    """Return whether the events of a post will be quarantined, which the API's response omits."""
    raw_id = decode_id(Prefix.ROOM, room_id)
    project = context.run(
        lambda session, agent: agent.projects[
            get_room(session, agent, raw_id, ScopeAction.PUBLISH).project.slug
        ]
    )
    return check_hops(cause["hops"] + 1, project) is not None
