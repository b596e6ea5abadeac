"""Error pages, which say what was not done and what to do next."""

from __future__ import annotations

import random

from flask import Flask, make_response, redirect, render_template, request
from werkzeug import Response
from werkzeug.exceptions import HTTPException, MethodNotAllowed

from blueprints.api_common import problems
from blueprints.api_common.call import request_id
from blueprints.console.common import drafts, responses
from blueprints.console.common.cookies import SESSION_COOKIE, find_theme, read_cookie
from blueprints.console.common.forms import InvalidInput
from blueprints.console.common.guard import (
    CsrfFailed,
    SignedOut,
    WrongHost,
    is_background_request,
    is_same_origin,
)
from blueprints.console.common.layout import NAV_ITEMS, SETTINGS_TABS
from blueprints.console.common.responses import ErrorPage
from blueprints.console.common.return_link import find_return_url
from blueprints.console.common.saved_forms import DraftNotFound
from blueprints.console.login.sudo import sudo_url
from restante import errors
from restante.permissions.roles import PermissionDenied, SudoRequired
from restante.storage.failures import Refusal, classify, is_database_refusal
from restante.storage.faults import build_refusal_error
from restante_server.extensions import app_state, htmx

API_PREFIXES = ("/api/", "/oauth/", "/.well-known/", "/health/", "/metrics")


_NOT_FOUND = ErrorPage(
    404, "Page not found", "This page does not exist, or you do not have access to it."
)
_BY_EXCEPTION: dict[type[Exception], ErrorPage] = {
    SignedOut: ErrorPage(403, "You are signed out", "Nothing was changed. Sign in and try again."),
    CsrfFailed: ErrorPage(
        403,
        "Form could not be verified",
        "The form has expired or came from another site. Nothing was changed. "
        "Reload the page and try again.",
    ),
    PermissionDenied: ErrorPage(403, "Permission denied", "Nothing was changed."),
    errors.NotFound: _NOT_FOUND,
    DraftNotFound: ErrorPage(
        404,
        "Form already submitted or expired",
        "A saved form can be submitted once, within 30 minutes. This request changed nothing.",
    ),
    # A page token is part of the URL, so an invalid one is a URL that does not exist.
    errors.PageTokenInvalid: _NOT_FOUND,
    WrongHost: ErrorPage(
        421, "Wrong host name", "The console is available only at the following URL."
    ),
    errors.IdempotencyKeyReused: ErrorPage(
        422,
        "Form already submitted",
        "You already submitted this form with different values. The new values were not saved. "
        "Reload the page and try again.",
    ),
    errors.RateLimited: ErrorPage(
        429, "Too many attempts", "Nothing was changed. Wait a minute, then try again."
    ),
    errors.Overloaded: ErrorPage(
        503, "Server is busy", "Nothing was changed. Try again in a moment."
    ),
    errors.OutcomeUnknown: ErrorPage(
        503,
        "The database did not confirm the request",
        "A change may or may not have been made. Check before you try again.",
    ),
}
_BUSY = (None, Refusal.CONFLICT, Refusal.LIMIT)
_SERVER_ERROR = ErrorPage(
    500,
    "Server error",
    "An unexpected error occurred. Search the server log for the request ID.",
)
_BY_STATUS = {
    400: ErrorPage(400, "Bad request", "The server could not read the form. Nothing was changed."),
    404: _NOT_FOUND,
    405: ErrorPage(405, "Method not allowed", "This URL does not support the request method."),
    413: ErrorPage(413, "Form too large", "The form exceeds the size limit. Nothing was changed."),
}


def register_routing_errors(app: Flask) -> None:
    """Handle 404 and 405 with a page for browsers, and with problem details for API clients."""

    def handle(error: HTTPException) -> Response:
        accepted = request.accept_mimetypes
        html, json = accepted.quality("text/html"), accepted.quality("application/json")
        signed_in = read_cookie(SESSION_COOKIE) is not None and html == json
        if request.path.startswith(API_PREFIXES) or not (html > json or signed_in):
            return problems.handle_http_exception(error)
        return responses.add_security_headers(
            responses.redirect_reopened_form() or render_error(error)
        )

    app.register_error_handler(404, handle)
    app.register_error_handler(405, handle)


def render_error(error: Exception) -> Response:
    if isinstance(error, SudoRequired):
        if is_background_request():
            return Response(status=204)
        url = sudo_url(error.members.get("draft"))
        return responses.htmx_redirect(url) if htmx else redirect(url, 303)
    page = _choose_error_page(error)
    if page is _SERVER_ERROR:
        problems.log_unexpected_error(error)
    text = f"{error} {page.text}" if isinstance(error, PermissionDenied) else page.text
    if page is _NOT_FOUND and request.method == "POST":
        text += " Nothing was saved."
    if htmx and request.method == "POST":
        message = f"{page.title}. {text} Request ID: {request_id(request)}"
        return responses.render_form_error(message, page.status)
    # Without a route, no guard has checked that the member may open the list.
    suggest = page is _NOT_FOUND and request.url_rule and read_cookie(SESSION_COOKIE) is not None
    lists = (*NAV_ITEMS, *SETTINGS_TABS) if suggest else ()
    sections = [item for item in lists if request.path.startswith(f"{item.path}/")]
    # Only the guard may parse a body, within its limits. Other sites must not put text on the page.
    has_own_form = "form" in vars(request) and request.method == "POST" and is_same_origin()
    html = render_template(
        "console/error.html",
        request_id=request_id(request),
        theme=find_theme(),
        title=page.title,
        text=text,
        typed_text=drafts.list_typed_text() if has_own_form else (),
        public_url=app_state().settings.public_url if isinstance(error, WrongHost) else None,
        back_url=find_return_url() or (error.back_url if isinstance(error, InvalidInput) else None),
        sign_in_url=responses.sign_in_url() if isinstance(error, SignedOut) else None,
        list_page=sections[0] if sections else None,
    )
    response = make_response(html, page.status)
    if isinstance(error, errors.RateLimited):
        response.headers["Retry-After"] = str(error.retry_after_seconds)
    elif page.status == 503:
        response.headers["Retry-After"] = str(random.randint(1, 4))  # noqa: S311 - jitter
    if isinstance(error, MethodNotAllowed):
        response.headers["Allow"] = ", ".join(sorted(error.valid_methods or ()))
    return response


def _choose_error_page(error: Exception) -> ErrorPage:
    if isinstance(error, InvalidInput):
        return ErrorPage(422, error.title, error.detail)
    if isinstance(error, errors.LimitReached):
        return ErrorPage(409, "Limit reached", error.detail)
    if isinstance(error, errors.TrialRestore):
        return ErrorPage(409, "Nothing was sent", error.detail)
    if isinstance(error, HTTPException):
        return _BY_STATUS.get(error.code or 500, _SERVER_ERROR)
    if isinstance(error, errors.Overloaded) or is_database_refusal(error):
        return _describe_database_error(error)
    pages = (_BY_EXCEPTION[base] for base in type(error).__mro__ if base in _BY_EXCEPTION)
    return next(pages, _SERVER_ERROR)


def _describe_database_error(error: Exception) -> ErrorPage:
    """Report load as "busy", and a database that does not work with the API's message."""
    cause = error.__cause__ if isinstance(error, errors.Overloaded) else error
    if isinstance(error, errors.CommitsLost):
        detail = error.detail
    elif classify(cause) in _BUSY:
        return _BY_EXCEPTION[errors.Overloaded]
    else:
        detail = build_refusal_error(cause).detail
    title, _, text = detail.partition(". ")
    return ErrorPage(503, title, text)
