"""Rooms, with their members, read positions and posts."""

from __future__ import annotations

from flask import Blueprint, Response, request

from blueprints.api.call import Affects
from blueprints.console.guard import permission_required
from blueprints.console.json_format import MAX_DISPLAY_BYTES
from blueprints.console.layout import render_page
from blueprints.console.user import current_user
from restante.accounts.names import display_names
from restante.accounts.tenants import load_redacted_paths
from restante.coordination.rooms import list_room_members
from restante.permissions.roles import Permission
from restante.reporting.rooms import list_post_headers, list_rooms, read_post_contents, read_room
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session

blueprint = Blueprint("rooms", __name__)

ROOMS_PER_PAGE = 25
POSTS_PER_PAGE = 20
MAX_MEMBERS_SHOWN = 50
MAX_POST_LENGTH = MAX_DISPLAY_BYTES // 8


@blueprint.get("/rooms")
@permission_required(Permission.EVENTS_READ)
def index(session: Session) -> Response:
    """List rooms, newest first."""
    admin = current_user.admin
    rooms, token = list_rooms(session, admin, limit=ROOMS_PER_PAGE, token=request.args.get("page"))
    return render_page(
        "inboxes/rooms.html",
        session,
        section="rooms",
        rooms=rooms,
        page_token=token,
        is_first_page="page" not in request.args,
        names=display_names(session, admin.tenant_id, [item.room.created_by for item in rooms]),
    )


@blueprint.get("/rooms/<room_id>")
@permission_required(Permission.EVENTS_READ)
def show(session: Session, room_id: str) -> Response:
    """Show a room without the content of its posts."""
    return _render_room(session, room_id, with_content=False)


@blueprint.post("/rooms/<room_id>/posts")
@permission_required(Permission.EVENTS_READ, changes=Affects.ROOMS)
def show_posts(session: Session, room_id: str) -> Response:
    """Show a room with the content of its posts. This is a POST because it writes an audit entry."""
    return _render_room(session, room_id, with_content=True)


def _render_room(session: Session, room_id: str, *, with_content: bool) -> Response:
    admin = current_user.admin
    summary = read_room(session, admin, decode_id(Prefix.ROOM, room_id))
    before = _parse_post_number(request.values.get("before", ""))
    headers = list_post_headers(
        session, admin, summary.room, before=before, limit=POSTS_PER_PAGE + 1
    )
    posts, contents, rules = headers[:POSTS_PER_PAGE], {}, load_redacted_paths(session, admin)
    if with_content:
        contents = read_post_contents(
            session, admin, summary.room, before=before, limit=POSTS_PER_PAGE
        )
    members = [
        (encode_id(Prefix.AGENT, member.agent_id), member)
        for member in sorted(
            list_room_members(session, summary.room.id), key=lambda member: member.read_number
        )
    ]
    parties = [summary.room.created_by, *(post.author for post in posts)]
    parties += [public_id for public_id, _ in members[:MAX_MEMBERS_SHOWN]]
    return render_page(
        "inboxes/room.html",
        session,
        section="rooms",
        summary=summary,
        posts=posts,
        contents=contents,
        rules=rules,
        max_post_length=MAX_POST_LENGTH,
        with_content=with_content,
        before=before,
        older=posts[-1].number if len(headers) > POSTS_PER_PAGE else None,
        members=members[:MAX_MEMBERS_SHOWN],
        more_members=max(0, len(members) - MAX_MEMBERS_SHOWN),
        names=display_names(session, admin.tenant_id, parties),
    )


def _parse_post_number(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdigit() and len(text) < 16 else None
