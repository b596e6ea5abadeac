"""What goes wrong in the console, as pages: what was not done, and what to do."""

from __future__ import annotations

import logging
import random
from dataclasses import dataclass

from flask import Blueprint, Flask, Response, request
from werkzeug.exceptions import HTTPException, MethodNotAllowed

from blueprints import problems
from blueprints.console.forms import InvalidInput
from blueprints.console.guard import CsrfFailed, SignedOut, WrongHost, is_background_request
from blueprints.console.layout import NAV_ITEMS
from blueprints.console.login.sudo import sudo_url
from blueprints.console.responses import (
    SESSION_COOKIE,
    htmx_redirect,
    nearest_page,
    no_content,
    read_cookie,
    redirect,
    render,
    sign_in_url,
)
from blueprints.request_ids import request_id
from extensions import house
from restante import errors
from restante.identity.roles import ProofTooOld, RightMissing

log = logging.getLogger("restante.http")
API_PREFIXES = ("/api/", "/oauth/", "/.well-known/", "/health/", "/metrics")


@dataclass(frozen=True, slots=True)
class _ErrorPage:
    """A page of its own: status, headline, what to do."""

    status: int
    title: str
    text: str


_NOT_FOUND = _ErrorPage(
    404, "There is nothing here", "The address leads nowhere, or to what is not yours to see."
)
_BY_EXCEPTION: dict[type[Exception], _ErrorPage] = {
    SignedOut: _ErrorPage(
        403, "You are signed out", "Nothing was changed. Sign in, then do it once more."
    ),
    CsrfFailed: _ErrorPage(
        403,
        "Not done",
        "This form was not sent from a page that you were shown just now, so nothing was changed. "
        "Open the page again and repeat it there.",
    ),
    RightMissing: _ErrorPage(403, "Your role does not include this", "Nothing was changed."),
    errors.NotFound: _NOT_FOUND,
    # part of an address, and one that was not given out
    errors.PageTokenInvalid: _NOT_FOUND,
    WrongHost: _ErrorPage(
        421, "This server goes by another name", "Open it under its own address."
    ),
    errors.IdempotencyInFlight: _ErrorPage(
        409,
        "It is being done",
        "This form was sent a moment ago already. It is done once; look there what became of it.",
    ),
    errors.IdempotencyKeyReused: _ErrorPage(
        422,
        "Not done",
        "This form was sent before and carried out; what it says now is something else, and was not "
        "done. Open the page again.",
    ),
    errors.RateLimited: _ErrorPage(
        429, "Too many tries", "Nothing was done. Wait a minute, then try again."
    ),
    errors.Overloaded: _ErrorPage(
        503, "Too busy just now", "Nothing was done. Try again in a moment."
    ),
}
_METHOD_NOT_ALLOWED = _ErrorPage(
    405, "Not done", "This address does not take that. Nothing was changed."
)
_BAD_REQUEST = _ErrorPage(400, "Not done", "The form could not be read. Nothing was changed.")
_TOO_LARGE = _ErrorPage(413, "Not done", "The form is too large. Nothing was changed.")
_SERVER_ERROR = _ErrorPage(
    500, "Something went wrong here", "It is not your fault. Its id finds it in the server's log."
)
_BY_STATUS = {400: _BAD_REQUEST, 404: _NOT_FOUND, 405: _METHOD_NOT_ALLOWED, 413: _TOO_LARGE}


def register_error_pages(blueprint: Blueprint) -> None:
    """Show what its views raise as pages."""
    blueprint.register_error_handler(Exception, _render_error)


def register_routing_errors(app: Flask) -> None:
    """A browser that is nowhere, or knocks the wrong way, sees a page; a program a problem."""

    def unknown(error: HTTPException) -> Response:
        accepted = request.accept_mimetypes
        html, json = accepted.quality("text/html"), accepted.quality("application/json")
        signed_in = read_cookie(request, SESSION_COOKIE) is not None and html == json
        if request.path.startswith(API_PREFIXES) or not (html > json or signed_in):
            return problems.http_problem(error)
        return _render_error(error)

    app.register_error_handler(404, unknown)
    app.register_error_handler(405, unknown)


def _render_error(error: Exception) -> Response:
    if isinstance(error, ProofTooOld):
        if is_background_request():
            return no_content()
        there = sudo_url(request, error.members.get("draft"))
        return htmx_redirect(there) if "HX-Request" in request.headers else redirect(there)
    words = _choose_error_page(error)
    if words is _SERVER_ERROR:
        log.error("request_failed request_id=%s", request_id(request), exc_info=error)
    text = f"{error} {words.text}" if isinstance(error, RightMissing) else words.text
    home = house().settings.public_url if isinstance(error, WrongHost) else None
    back = error.there if isinstance(error, InvalidInput) else None
    again = sign_in_url(request) if isinstance(error, SignedOut) else None
    known = words is _NOT_FOUND and read_cookie(request, SESSION_COOKIE) is not None
    near = [one for one in NAV_ITEMS if known and request.path.startswith(f"{one.path}/")]
    answer = render(
        "error.html",
        words.status,
        title=words.title,
        text=text,
        home=home,
        back=back,
        again=again,
        near=near[0] if near else None,
        belongs_to=nearest_page(request) if words is _METHOD_NOT_ALLOWED else None,
    )
    if isinstance(error, errors.RateLimited):
        answer.headers["Retry-After"] = str(error.retry_after_seconds)
    elif words.status == 503:
        answer.headers["Retry-After"] = str(random.randint(1, 4))  # noqa: S311 - jitter
    if isinstance(error, MethodNotAllowed):
        answer.headers["Allow"] = ", ".join(sorted(error.valid_methods or ()))
    return answer


def _choose_error_page(error: Exception) -> _ErrorPage:
    if isinstance(error, InvalidInput):
        return _ErrorPage(422, error.title, error.detail)
    if isinstance(error, HTTPException):
        return _BY_STATUS.get(error.code or 500, _SERVER_ERROR)
    if problems.is_lost_connection(error):
        return _BY_EXCEPTION[errors.Overloaded]
    known = (_BY_EXCEPTION[base] for base in type(error).__mro__ if base in _BY_EXCEPTION)
    return next(known, _SERVER_ERROR)
