"""The list of rooms."""

from __future__ import annotations

from flask import Blueprint, render_template, request
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session

from blueprints.console.common.guard import permission_required
from blueprints.console.common.lookups import load_names
from blueprints.console.common.user import current_user
from restante.coordination.room_listing import list_rooms
from restante.permissions.roles import Permission

blueprint = Blueprint("rooms", __name__)

ROOMS_PER_PAGE = 25


@blueprint.get("/rooms")
@permission_required(Permission.EVENTS_READ)
def index(session: Session) -> ResponseReturnValue:
    """List rooms, newest first."""
    admin = current_user.admin
    rooms, token = list_rooms(session, admin, limit=ROOMS_PER_PAGE, token=request.args.get("page"))
    return render_template(
        "console/coordination/rooms.html",
        rooms=rooms,
        page_token=token,
        names=load_names(session, [item.room.created_by for item in rooms]),
    )
