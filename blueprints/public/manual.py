"""Serve the documentation at /docs, with a sidebar and a search."""

from __future__ import annotations

from flask import Blueprint, Response, render_template, request

from blueprints.api_common.auth import public, requires
from blueprints.public import problems
from blueprints.public.manual_pages import INDEX, list_page_names, load_page, load_sidebar
from blueprints.public.manual_search import MAX_QUERY_LENGTH, search
from blueprints.public.static_files import send_release_file
from restante.errors import NotFound
from restante_server.release import DOCS

blueprint = Blueprint("manual", __name__)


@blueprint.get("/docs")
@requires(public("documentation"))
def index() -> Response:
    """Show the table of contents."""
    return _render("page.html", page=load_page(INDEX))


@blueprint.get("/docs/search")
@requires(public("documentation"))
def find() -> Response:
    """Show the sections that match the query parameter `q`."""
    query = request.args.get("q", "")[:MAX_QUERY_LENGTH].strip()
    return _render("search.html", query=query, results=search(query))


@blueprint.get("/docs/<path:name>")
@requires(public("documentation"))
def read(name: str) -> Response:
    """Show a page, or send one of the images."""
    if name.startswith("images/"):
        return send_release_file(DOCS, name)
    if name not in list_page_names():
        raise NotFound
    return _render("page.html", page=load_page(name))


def _render(template: str, **context: object) -> Response:
    html = render_template(f"manual/{template}", sidebar=load_sidebar(), **context)
    return problems.page_response(html)
