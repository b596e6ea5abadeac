"""Acknowledge the incident banner, which hides it in this browser until there is a new spike."""

from __future__ import annotations

from datetime import datetime, timedelta

from flask import Blueprint, request
from werkzeug import Response

from blueprints.console import responses
from blueprints.console.cookies import INCIDENT_COOKIE, read_cookie, set_cookie
from blueprints.console.guard import permission_required
from blueprints.console.user import current_user
from restante.permissions.roles import Permission
from restante.quarantine.causes import QuarantineSpike, find_spike, has_kept_spiking
from restante.session import Session
from restante.storage.clock import database_now

blueprint = Blueprint("incident", __name__)

LIFETIME = timedelta(hours=8)
"""The banner returns after this time, even if the same spike is still going on."""
_TIME_FORMAT = "%Y%m%dT%H%M%S%f"
_MAX_COOKIE_LENGTH = 2_000


@blueprint.post("/incident/acknowledge")
@permission_required(Permission.QUARANTINE_READ)
def acknowledge(session: Session) -> Response:
    """Remember the time and the causes that are spiking in a cookie, and return to the page."""
    response = responses.redirect_back()
    if (spike := find_spike(session, current_user.admin)) is not None:
        value = ".".join([database_now(session).strftime(_TIME_FORMAT), *spike.signatures])
        set_cookie(response, INCIDENT_COOKIE, value, max_age=LIFETIME)
    return response


def is_acknowledged(session: Session, spike: QuarantineSpike) -> bool:
    """Return whether the operator has acknowledged all spiking causes, with no lull since then."""
    cookie = read_cookie(request, INCIDENT_COOKIE, max_length=_MAX_COOKIE_LENGTH) or ""
    time, *signatures = cookie.split(".")
    try:
        acknowledged_at = datetime.strptime(time, _TIME_FORMAT)
    except ValueError:
        return False
    return (
        set(spike.signatures) <= set(signatures)
        and timedelta(0) <= database_now(session) - acknowledged_at < LIFETIME
        and has_kept_spiking(session, current_user.admin, spike.signatures[0], acknowledged_at)
    )
