"""The home page, which says what this server is and links to its documentation."""

from __future__ import annotations

from flask import Blueprint, redirect, render_template
from werkzeug import Response

from blueprints.api_common.auth import public, requires
from blueprints.console.common.cookies import SESSION_COOKIE, read_cookie
from blueprints.console.common.responses import add_security_headers, home_url
from blueprints.public.problems import page_response
from restante_server.extensions import app_state

blueprint = Blueprint("home", __name__)


@blueprint.get("/")
@requires(public("shows no stored data"))
def home() -> Response:
    """Show the home page, or redirect to the console if the browser has a session cookie."""
    if read_cookie(SESSION_COOKIE) is not None:
        return add_security_headers(redirect(home_url(), 303))
    return page_response(render_template("home.html", url=app_state().settings.public_url))
