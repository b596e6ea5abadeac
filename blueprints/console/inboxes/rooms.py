"""Rooms, with their members, read positions and a chat in which an operator can post."""

from __future__ import annotations

from flask import Response, request, url_for

from blueprints.api.body_limits import BodyLimit
from blueprints.console.forms import FormError, create_once, parse_count
from blueprints.console.guard import permission_required
from blueprints.console.json_viewer import choose_message_bytes
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.lookups import load_names
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.tenants import load_redacted_paths
from restante.coordination.posts import add_operator_post
from restante.coordination.rooms import list_room_members
from restante.errors import InboxFull, PayloadTooLarge, QuotaExceeded
from restante.permissions.roles import Permission
from restante.reporting.content_access import ACCESS_MINUTES, has_access
from restante.reporting.rooms import list_room_posts, list_rooms, open_room, read_room
from restante.session import Session
from restante.storage.ids import Prefix, decode_id, encode_id
from restante_server.extensions import app_state

blueprint = SectionBlueprint("rooms", __name__, section="rooms")

ROOMS_PER_PAGE = 25
POSTS_PER_PAGE = 20
MAX_MEMBERS_SHOWN = 50
MAX_MESSAGE_LENGTH = 4_000
_MAX_TOKEN_LENGTH = 200


@blueprint.get("/rooms")
@permission_required(Permission.EVENTS_READ)
def index(session: Session) -> Response:
    """List rooms, newest first."""
    admin = current_user.admin
    rooms, token = list_rooms(session, admin, limit=ROOMS_PER_PAGE, token=request.args.get("page"))
    return render_page(
        "inboxes/rooms.html",
        session,
        rooms=rooms,
        page_token=token,
        names=load_names(session, [item.room.created_by for item in rooms]),
    )


@blueprint.get("/rooms/<room_id>")
@permission_required(Permission.EVENTS_READ)
def show(session: Session, room_id: str) -> Response:
    """Show a room's latest posts, or those `before` a number. The token `view` shows their content."""
    return _render_room(session, room_id)


@blueprint.post("/rooms/<room_id>/posts")
@permission_required(Permission.EVENTS_READ)
def show_posts(session: Session, room_id: str) -> Response:
    """Redirect to the room with its posts' content. This is a POST because it writes an audit entry."""
    admin = current_user.admin
    view = open_room(
        session, admin, read_room(session, admin, decode_id(Prefix.ROOM, room_id)).room
    )
    before = parse_count(request.form.get("before", ""), max_digits=15)
    return redirect(url_for(".show", room_id=room_id, before=before, view=view))


@blueprint.post("/rooms/<room_id>/messages")
@permission_required(Permission.EVENTS_SEND, max_bytes=BodyLimit.PAYLOAD_FORM)
def post_message(session: Session, room_id: str) -> Response:
    """Post the operator's text once, and return to the room's latest posts."""
    admin = current_user.admin
    room = read_room(session, admin, decode_id(Prefix.ROOM, room_id)).room
    text = request.form.get("message", "").replace("\r\n", "\n").strip()
    if not 0 < len(text) <= MAX_MESSAGE_LENGTH:
        error = f"Enter a message of 1 to {MAX_MESSAGE_LENGTH:,} characters."
        return _render_room(session, room_id, FormError(errors={"message": error}))

    def post() -> bytes:
        max_bytes = app_state().settings.payload_limit_bytes
        return b"%d" % add_operator_post(session, admin, room.id, text, max_bytes=max_bytes)

    try:
        create_once(session, post)
    except PayloadTooLarge:
        error = "The message is too large for this room. Shorten it."
        return _render_room(session, room_id, FormError(errors={"message": error}))
    except InboxFull:
        error = "The inbox of a member is full. Cancel some of its events, or raise its limit."
        return _render_room(session, room_id, FormError(errors={"message": error}, status=429))
    except QuotaExceeded as exceeded:
        error = exceeded.detail
        return _render_room(session, room_id, FormError(errors={"message": error}, status=429))
    view = request.form.get("view", "")[:_MAX_TOKEN_LENGTH] or None
    return redirect(url_for(".show", room_id=room_id, view=view, _anchor="message"))


def _render_room(session: Session, room_id: str, error: FormError | None = None) -> Response:
    admin = current_user.admin
    summary = read_room(session, admin, decode_id(Prefix.ROOM, room_id))
    before = parse_count(request.args.get("before", ""), max_digits=15)
    view = request.values.get("view")
    listed = list_room_posts(
        session, admin, summary.room, before=before, limit=POSTS_PER_PAGE + 1, access_token=view
    )
    posts = listed[-POSTS_PER_PAGE:]
    members = [
        (encode_id(Prefix.AGENT, member.agent_id), member)
        for member in sorted(
            list_room_members(session, summary.room.id), key=lambda member: member.read_number
        )
    ]
    parties = [summary.room.created_by, *(post.author for post in posts)]
    parties += [public_id for public_id, _ in members[:MAX_MEMBERS_SHOWN]]
    newer = summary.posts.advance((before or 1) - 1, POSTS_PER_PAGE) + 1
    return render_page(
        "inboxes/room.html",
        session,
        error=error,
        summary=summary,
        posts=posts,
        view=view if has_access(session, admin, summary.public_id, view) else None,
        is_redacted=bool(load_redacted_paths(session, admin)),
        access_minutes=ACCESS_MINUTES,
        max_bytes=choose_message_bytes(post.content for post in posts),
        before=before,
        older=posts[0].number if len(listed) > POSTS_PER_PAGE else None,
        newer=newer if summary.posts.count(after=newer - 1) else None,
        members=members[:MAX_MEMBERS_SHOWN],
        more_members=max(0, len(members) - MAX_MEMBERS_SHOWN),
        names=load_names(session, parties),
        draft=request.form.get("message", ""),
        max_length=MAX_MESSAGE_LENGTH,
    )
