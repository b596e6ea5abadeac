"""Serve the documentation: HTML pages with a search for people, and Markdown for models."""

from __future__ import annotations

from flask import Blueprint, Response, render_template, request
from werkzeug.exceptions import NotFound

from blueprints.api_common.auth import public, requires
from blueprints.public import problems
from blueprints.public.caching import require_revalidation
from blueprints.public.manual_markdown import load_llms_txt, load_markdown
from blueprints.public.manual_pages import INDEX, list_page_names, load_page, load_sidebar
from blueprints.public.manual_search import MAX_QUERY_LENGTH, search
from blueprints.public.static_files import send_release_file
from restante_server.extensions import app_state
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
    """Show a page, or send its Markdown or one of the images."""
    if name.startswith("images/"):
        return send_release_file(DOCS, name)
    page_name = name.removesuffix(".md")
    if page_name not in list_page_names():
        raise NotFound
    if name.endswith(".md"):
        return _send_text(
            load_markdown(page_name, app_state().settings.public_url), "text/markdown"
        )
    return _render("page.html", page=load_page(name))


@blueprint.get("/llms.txt")
@requires(public("documentation"))
def llms_txt() -> Response:
    """Send short instructions for a language model that has curl (https://llmstxt.org)."""
    return _send_text(load_llms_txt(app_state().settings.public_url), "text/plain")


def _send_text(text: str, mimetype: str) -> Response:
    return problems.add_security_headers(require_revalidation(Response(text, mimetype=mimetype)))


def _render(template: str, **context: object) -> Response:
    html = render_template(f"manual/{template}", sidebar=load_sidebar(), **context)
    return problems.page_response(html)
