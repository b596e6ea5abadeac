"""The pages under /problems, which the `type` of each error response links to."""

from __future__ import annotations

import re

from flask import Blueprint, Response, make_response, render_template
from markupsafe import Markup, escape
from werkzeug.exceptions import NotFound

from blueprints.api_common.auth import public, requires
from blueprints.api_common.problem_texts import PROBLEM_TEXTS, ProblemText
from blueprints.api_common.problems import PROBLEM_TYPES, ProblemType, problem_example
from blueprints.console.common.responses import add_hsts
from blueprints.public.caching import require_revalidation

blueprint = Blueprint("problems", __name__)

_SECURITY_HEADERS = {
    "Content-Security-Policy": "default-src 'none'; style-src 'self'; img-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "X-Frame-Options": "DENY",
}
_QUOTED = re.compile(r"`([^`]+)`")
_PAGES: dict[str, tuple[ProblemType, ProblemText]] = {
    kind.slug: (kind, PROBLEM_TEXTS[kind.slug]) for kind in PROBLEM_TYPES.values()
}


@blueprint.get("/problems")
@requires(public("documentation"))
def index() -> Response:
    """List all problem types."""
    kinds = sorted((kind for kind, _ in _PAGES.values()), key=lambda kind: (kind.status, kind.slug))
    first = {
        slug: text.happened.partition(". ")[0].removesuffix(".")
        for slug, (_, text) in _PAGES.items()
    }
    return page_response(render_template("problems/index.html", kinds=kinds, first=first))


@blueprint.get("/problems/<slug>")
@requires(public("documentation"))
def one(slug: str) -> Response:
    """Explain a problem type and what to do about it."""
    if slug not in _PAGES:
        raise NotFound
    kind, text = _PAGES[slug]
    example = problem_example(kind)
    return page_response(
        render_template("problems/problem.html", kind=kind, text=text, example=example)
    )


@blueprint.app_template_filter("prose")
def prose(text: str) -> Markup:
    """Escape a text, and render words in backticks as code."""
    return Markup(_QUOTED.sub(r"<code>\1</code>", str(escape(text))))  # noqa: S704 - The text is escaped first.


def page_response(html: str) -> Response:
    """Build a cacheable HTML response with the security headers."""
    return add_security_headers(require_revalidation(make_response(html)))


def add_security_headers(response: Response) -> Response:
    """Add headers that forbid scripts, framing and resources from other origins."""
    response.headers.extend(_SECURITY_HEADERS)
    add_hsts(response)
    return response
