"""/: what is served here, and where to go on; whoever has a session of the console goes to its overview."""

from __future__ import annotations

from flask import Blueprint, Response, render_template, request

from blueprints.api.auth import public, states
from blueprints.console.cookies import SESSION_COOKIE, read_cookie
from blueprints.console.responses import home_url, redirect
from blueprints.public.problems import page
from restante_server.extensions import house

blueprint = Blueprint("home", __name__)


@blueprint.get("/")
@states(public("says what this is"))
def home() -> Response:
    """The front page. It names nobody and nothing that is kept here."""
    if read_cookie(request, SESSION_COOKIE) is not None:
        return redirect(home_url())
    return page(render_template("home.html", url=house().settings.public_url))
