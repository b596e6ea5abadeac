"""Console responses with their security headers, CSV downloads and safe redirect targets.

A redirect target that comes from the request must be a console page. This prevents open redirects
(RFC 9700, section 4.11).
"""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from urllib.parse import quote

import flask_htmx
from flask import current_app, make_response, redirect, render_template, request, url_for
from werkzeug import Response
from werkzeug.exceptions import HTTPException
from werkzeug.routing import RequestRedirect, Rule

from blueprints.api_common.auth import find_access
from blueprints.console.common import cookies
from blueprints.console.common.forms import FormError
from blueprints.console.common.user import current_user
from restante_server.extensions import app_state, htmx

SECURITY_HEADERS = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; style-src 'self'; img-src 'self'; "
    "script-src 'self'; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "Cross-Origin-Opener-Policy": "same-origin",
    # With `no-referrer`, browsers would send `Origin: null` with our own forms (Fetch, section 3.2).
    "Referrer-Policy": "same-origin",
    # A cache must not confuse an htmx fragment with a page, or one member's page with another's.
    "Vary": "HX-Request, Cookie",
    "X-Frame-Options": "DENY",
}
NEXT_FIELD = "next"
NEXT_COOKIE_LIFETIME = timedelta(minutes=15)
"""The same as the lifetime of a sign-in link."""
MAX_URL_LENGTH = 8_192
"""The limit for a URL that is followed at once. URLs that are stored have a lower limit."""
_MAX_STORED_URL_LENGTH = 180
_PATH = re.compile(r"/[A-Za-z0-9_.~-][A-Za-z0-9_.~/-]*")
_QUERY = re.compile(r"[A-Za-z0-9_.~!$&'()*+,;=:@/?%-]*")
CSV_MEDIA_TYPE = "text/csv; charset=utf-8"
_MAX_CELL_LENGTH = 32_767
"""Excel's limit, in characters."""
_NEGATIVE_NUMBER = re.compile(r"-[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]+)?")
_FORMULA_SIGN = r"[=+\-@\uff1d\uff0b\uff0d\uff20]"
"""The characters that start a spreadsheet formula, also in full width."""
_FORMULA_START = re.compile(
    rf"^(?=\s*{_FORMULA_SIGN}|[\t\r\n])"
    # A spreadsheet that does not split at commas ignores the quotation marks around a value. A cell
    # then starts after each of its own separators, and after each line break.
    rf'|(?<=[;\t\r\n])(?=(?:"|[^\S\t\r\n])*{_FORMULA_SIGN})'
)


@dataclass(frozen=True, slots=True)
class ErrorPage:
    """The status code, heading and text of an error page."""

    status: int
    title: str
    text: str


def render_form(template: str, error: FormError | None = None, **context: Any) -> Response:
    """Render a page that has a form, with the messages and the status code of `error`.

    The error defaults to that of the `EditForm` in the variable `form`.
    """
    error = error or getattr(context.get("form"), "error", None) or FormError(status=200)
    page = render_template(
        template, error=error.message, field=error.field, errors=error.errors or {}, **context
    )
    return make_response(page, error.status)


def render_for_visitor(
    template: str, status: int = 200, *, visitor: str | None, **context: Any
) -> Response:
    """Render a page and set the visitor cookie, from which CSRF tokens derive before sign-in."""
    if visitor is not None and not current_user.is_authenticated:
        context["csrf"] = cookies.csrf_token(visitor)
    response = make_response(render_template(template, **context), status)
    if visitor is not None:
        cookies.set_cookie(response, cookies.VISITOR_COOKIE, visitor)
    return response


def htmx_redirect(url: str) -> Response:
    """Return a 401 that makes htmx load `url` as a whole page instead of swapping a fragment."""
    response: Response = flask_htmx.make_response("", 401, redirect=url)
    return response


def render_form_error(message: str, status: int = 422) -> Response:
    """Answer an `hx-post` with only an alert, so that the form keeps its input."""
    alert = render_template("console/_form_error.html", error=message)
    response: Response = flask_htmx.make_response(alert, status, reswap="none")
    return response


def redirect_whole_page(response: Response) -> Response:
    """Make htmx open the target of a redirect as a page, instead of swapping it into this one."""
    if htmx and request.method == "POST" and response.status_code == 303:
        url = response.headers.pop("Location")
        response = flask_htmx.make_response(response, 200, redirect=url)
    return response


def attachment(body: bytes | Iterable[Any], media_type: str, filename: str) -> Response:
    """Return a file to download. The file name must not contain untrusted text."""
    headers = {"Content-Disposition": f'attachment; filename="{filename}"'}
    return Response(body, content_type=media_type, headers=headers)


def add_security_headers(response: Response) -> Response:
    """Add HSTS and those of `SECURITY_HEADERS` that the view has not set."""
    for name, value in SECURITY_HEADERS.items():
        response.headers.setdefault(name, value)
    return add_hsts(response)


def allow_form_redirect(response: Response, scheme: str) -> Response:
    """Let the page's forms redirect to other sites with this scheme, and return the response.

    Browsers apply `form-action` to every redirect that follows a form. One host would not be
    enough, because the other site may redirect again, and CSP cannot name an IPv6 address. The
    source `http:` also allows https.
    """
    policy = SECURITY_HEADERS["Content-Security-Policy"]
    response.headers["Content-Security-Policy"] = policy.replace(
        "form-action 'self'", f"form-action 'self' {scheme}:"
    )
    return response


def add_hsts(response: Response) -> Response:
    """Add `Strict-Transport-Security` if the public URL uses HTTPS, and return the response."""
    if cookies.is_https():
        response.headers["Strict-Transport-Security"] = "max-age=31536000"
    return response


def home_url() -> str:
    """Return the URL of the page that members see first."""
    return url_for("console.overview.index")


def safe_next_url(url: str | None, *, max_length: int = _MAX_STORED_URL_LENGTH) -> str | None:
    """Return the URL if it is a console page for signed-in members, and None otherwise."""
    if not url or len(url) > max_length:
        return None
    path, _, query = url.partition("?")
    if not _PATH.fullmatch(path) or not _QUERY.fullmatch(query):
        return None
    if (get_rule := match_rule(path, "GET")) is None or _is_form_action(path):
        return None
    access = find_access(current_app.view_functions[get_rule.endpoint])
    return url if access is not None and access.session else None


def redirect_reopened_form() -> Response | None:
    """Redirect a GET of a form's action, which stays in the address bar, to the nearest page."""
    is_reopened = request.method in ("GET", "HEAD") and _is_form_action(request.path)
    return redirect(nearest_page(), 303) if is_reopened else None


def _is_form_action(path: str) -> bool:
    """Return whether a console path only takes forms. A GET can still match another route's variable."""
    if (rule := match_rule(path, "POST")) is None or not rule.endpoint.startswith("console."):
        return False
    page = match_rule(path, "GET")
    return page is None or len(page.arguments) > len(rule.arguments)


def match_rule(path: str, method: str) -> Rule | None:
    """Return the URL rule that handles a path and method, or None."""
    try:
        rule, _ = current_app.url_map.bind("").match(path, method=method, return_rule=True)
    except (HTTPException, RequestRedirect):
        return None
    return rule


def requested_url() -> str:
    """Return the request's path, with its query string if it has one."""
    return request.full_path if request.query_string else request.path


def referring_page(*, max_length: int = _MAX_STORED_URL_LENGTH) -> str | None:
    """Return the console page in the request's `Referer` header, or None."""
    path = (request.referrer or "").removeprefix(app_state().settings.public_url)
    return safe_next_url(path, max_length=max_length)


def nearest_page(*, max_length: int = _MAX_STORED_URL_LENGTH) -> str:
    """Return the URL of the page that the request belongs to.

    For a GET this is the request's own URL, and for a form it is the page that held the form. If
    that is not a console page, the nearest parent path is used, and finally the overview.
    """
    if request.method == "GET":
        query = request.query_string.decode("ascii", "replace")
        url = f"{request.path}?{query}" if query else request.path
        page = safe_next_url(url, max_length=max_length)
    else:
        page = referring_page(max_length=max_length)
    return page or nearest_parent_page()


def nearest_parent_page() -> str:
    """Return the console page whose path is the longest start of the request's, or the home page."""
    page, path = None, request.path
    while page is None and path:
        page, path = safe_next_url(path), path.rpartition("/")[0]
    return page or home_url()


def url_with_next(endpoint: str, next_url: str | None) -> str:
    """Return an endpoint's URL with a `next` parameter, if there is a next URL."""
    url = url_for(endpoint)
    return url if next_url is None else f"{url}?{NEXT_FIELD}={quote(next_url, safe='/')}"


def sign_in_url(next_url: str | None = None) -> str:
    """Return the URL of the sign-in page, which then leads to `next_url` or the current page."""
    next_url = next_url or nearest_page()
    return url_with_next("console.sign_in.index", None if next_url == home_url() else next_url)


def url_after_sign_in() -> str:
    """Return the URL that the browser asked for before it had to sign in."""
    # All tabs share the cookie, so a form's own field wins, even if it is empty.
    url = request.form.get(NEXT_FIELD, cookies.read_cookie(cookies.NEXT_COOKIE))
    return safe_next_url(url) or home_url()


def escape_csv_cell(text: str | None) -> str:
    """Put an apostrophe wherever a spreadsheet could read the start of a formula."""
    value = text or ""
    if not _NEGATIVE_NUMBER.fullmatch(value):
        value = _FORMULA_START.sub("'", value)
    return value if len(value) <= _MAX_CELL_LENGTH else f"{value[: _MAX_CELL_LENGTH - 1]}…"


def format_csv_row(cells: Iterable[str | None]) -> str:
    """Return one line of CSV (RFC 4180) with every cell quoted and escaped."""
    text = io.StringIO()
    csv.writer(text, quoting=csv.QUOTE_ALL).writerow(map(escape_csv_cell, cells))
    return text.getvalue()


def format_csv_header(columns: Iterable[str]) -> str:
    """Return the first line of a CSV file. Excel needs its byte order mark to read UTF-8."""
    return "\ufeff" + format_csv_row(columns)
