"""The list of rooms."""

from __future__ import annotations

from flask import Blueprint, render_template
from sqlalchemy.orm import Session

from blueprints.console.common import current_user, permission_required
from blueprints.console.common.forms import paging
from blueprints.console.common.lookups import load_names
from restante.coordination.room_listing import list_rooms
from restante.permissions.roles import Permission

blueprint = Blueprint("rooms", __name__)

ROOMS_PER_PAGE = 25


@blueprint.get("/rooms")
@permission_required(Permission.EVENTS_READ)
def index(session: Session) -> str:
    """List rooms, newest first."""
    page = list_rooms(session, current_user.admin, **paging(ROOMS_PER_PAGE))
    return render_template(
        "console/coordination/rooms.html",
        page=page,
        names=load_names(session, [item.room.created_by for item in page.items]),
    )
