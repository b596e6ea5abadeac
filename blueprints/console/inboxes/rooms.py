"""Rooms: who is in one and has read how far; what was posted, when it is asked for."""

from __future__ import annotations

from flask import Blueprint, Response, request

from blueprints.console.guard import permission_required
from blueprints.console.json_format import MAX_DISPLAY_BYTES, indent_start, split_lines
from blueprints.console.layout import administrator, render_page
from restante.coordination.room_list import list_heads, list_rooms, read_contents, read_room
from restante.coordination.rooms import members_of
from restante.identity.called import called
from restante.identity.roles import Right
from restante.identity.sessions import SignedIn
from restante.identity.tenant_settings import redacted_for
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session

blueprint = Blueprint("rooms", __name__)

ROOMS_PER_PAGE = 25
POSTS_PER_PAGE = 20
MAX_MEMBERS_SHOWN = 50
MAX_POST_LENGTH = MAX_DISPLAY_BYTES // 8


@blueprint.get("/rooms")
@permission_required(Right.EVENTS_READ)
def index(session: Session, who: SignedIn) -> Response:
    """All of them, the newest first."""
    admin = administrator(who)
    found, token = list_rooms(session, admin, limit=ROOMS_PER_PAGE, token=request.args.get("page"))
    return render_page(
        "inboxes/rooms.html",
        session,
        who,
        here="rooms",
        rooms=found,
        page_token=token,
        first="page" not in request.args,
        names=called(session, admin.tenant_id, [one.room.created_by for one in found]),
    )


@blueprint.get("/rooms/<room_id>")
@permission_required(Right.EVENTS_READ)
def show(session: Session, who: SignedIn, room_id: str) -> Response:
    """One, without what the posts say."""
    return _render_room(session, who, room_id, told=False)


@blueprint.post("/rooms/<room_id>/posts")
@permission_required(Right.EVENTS_READ)
def show_posts(session: Session, who: SignedIn, room_id: str) -> Response:
    """The same with it: that it was shown is in the audit, so no link leads here."""
    return _render_room(session, who, room_id, told=True)


def _render_room(session: Session, who: SignedIn, room_id: str, *, told: bool) -> Response:
    admin = administrator(who)
    line = read_room(session, admin, decode_id(Prefix.ROOM, room_id))
    before = _parse_post_number(request.values.get("before", ""))
    heads = list_heads(session, admin, line.room, before=before, limit=POSTS_PER_PAGE + 1)
    shown, contents, rules = heads[:POSTS_PER_PAGE], {}, redacted_for(session, admin)
    if told:
        contents = read_contents(session, admin, line.room, before=before, limit=POSTS_PER_PAGE)
    members = [
        (encode_id(Prefix.AGENT, one.agent_id), one)
        for one in sorted(members_of(session, line.room.id), key=lambda one: one.read_number)
    ]
    parties = [line.room.created_by, *(post.author for post in shown)]
    parties += [public_id for public_id, _ in members[:MAX_MEMBERS_SHOWN]]
    return render_page(
        "inboxes/room.html",
        session,
        who,
        here="rooms",
        line=line,
        posts=shown,
        contents={
            n: split_lines(indent_start(text, MAX_POST_LENGTH), rules=rules)
            for n, text in contents.items()
        },
        rules=rules,
        most=MAX_POST_LENGTH,
        told=told,
        before=before,
        older=shown[-1].number if len(heads) > POSTS_PER_PAGE else None,
        members=members[:MAX_MEMBERS_SHOWN],
        more_members=max(0, len(members) - MAX_MEMBERS_SHOWN),
        names=called(session, admin.tenant_id, parties),
    )


def _parse_post_number(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdigit() and len(text) < 16 else None
