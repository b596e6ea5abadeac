"""The list of rooms."""

from __future__ import annotations

from flask import Response, request

from blueprints.console.guard import permission_required
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.lookups import load_names
from blueprints.console.user import current_user
from restante.permissions.roles import Permission
from restante.reporting.rooms import list_rooms
from restante.session import Session

blueprint = SectionBlueprint("rooms", __name__, section="rooms")

ROOMS_PER_PAGE = 25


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
