"""What every page of the console is sent with: nothing inline, nothing kept, in nobody's frame."""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from datetime import timedelta
from typing import Any
from urllib.parse import quote

from flask import Request, Response, current_app, make_response, render_template, request
from werkzeug.exceptions import HTTPException
from werkzeug.routing import RequestRedirect, Rule

from blueprints.access import stated_by
from blueprints.request_ids import request_id
from extensions import house
from restante.identity.sessions import SignedIn

SECURITY_HEADERS = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; style-src 'self'; img-src 'self'; "
    "script-src 'self'; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "Cross-Origin-Opener-Policy": "same-origin",
    # with no-referrer browsers send `Origin: null` with our own forms (Fetch, section 3.2)
    "Referrer-Policy": "same-origin",
    # a part of a page is never taken for the page (htmx), nor one operator's for another's
    "Vary": "HX-Request, Cookie",
    "X-Frame-Options": "DENY",
}
SESSION_COOKIE = "restante-session"
VISITOR_COOKIE = "restante-visitor"
NEXT_COOKIE = "restante-next"
THEME_COOKIE = "restante-theme"
THEMES = ("light", "dark")
_MAX_COOKIE_LENGTH = 200
SIGN_IN = "/sign-in"
HOME = "/overview"
NEXT_FIELD = "next"
NEXT_COOKIE_LIFETIME = timedelta(minutes=15)
"""How long it is remembered: as long as a link to sign in is good."""
_MAX_STORED_URL_LENGTH = 180
MAX_URL_LENGTH = 8_192
"""Of an address that is gone to at once, and kept nowhere."""
_PATH = re.compile(r"/[A-Za-z0-9_.~-][A-Za-z0-9_.~/-]*")
_QUERY = re.compile(r"[A-Za-z0-9_.~!$&'()*+,;=:@/?%-]*")


def render(
    template: str,
    status: int = 200,
    *,
    signed_in: SignedIn | None = None,
    cookie: str | None = None,
    **shown: Any,
) -> Response:
    """The answer with a page; `cookie` is what the forms on it are tied to."""
    text = render_template(
        f"console/{template}",
        signed_in=signed_in,
        csrf=None if cookie is None else csrf_token(cookie),
        request_id=request_id(request),
        theme=get_theme(request),
        **shown,
    )
    answer = make_response(text, status)
    answer.headers.update(SECURITY_HEADERS)
    return add_hsts(answer)


def redirect(path: str) -> Response:
    """Go on to another page of ours; what a caller sent went through `return_path.ours`."""
    answer = make_response("", 303)
    answer.headers.update(SECURITY_HEADERS)
    answer.headers["Location"] = path
    return add_hsts(answer)


def htmx_redirect(path: str) -> Response:
    """The page is over, not the part of it that was asked for (htmx): it goes on to `path`."""
    answer = make_response("", 401)
    answer.headers.update(SECURITY_HEADERS)
    answer.headers["HX-Redirect"] = path
    return add_hsts(answer)


def no_content() -> Response:
    """The page that asked by itself stays what it is (204), with all that is typed in it."""
    answer = make_response("", 204)
    answer.headers.update(SECURITY_HEADERS)
    return add_hsts(answer)


def add_hsts(answer: Response) -> Response:
    """HSTS, where the console is on https."""
    if house().settings.public_url.startswith("https:"):
        answer.headers["Strict-Transport-Security"] = "max-age=31536000"
    return answer


def read_cookie(asked: Request, name: str) -> str | None:
    """The cookie's value; None where there is none that could be ours."""
    text = asked.cookies.get(_cookie_name(name), "")
    return text if text and len(text) <= _MAX_COOKIE_LENGTH else None


def set_cookie(answer: Response, name: str, value: str, *, life: timedelta | None = None) -> None:
    """Set a cookie that ends with the browser: how long a session is good, the database says."""
    answer.set_cookie(
        _cookie_name(name),
        value,
        max_age=life,
        path="/",
        secure=_is_https(),
        httponly=True,
        samesite="Lax",
    )


def delete_cookie(answer: Response, name: str) -> None:
    """Have the browser forget it."""
    answer.delete_cookie(
        _cookie_name(name), path="/", secure=_is_https(), httponly=True, samesite="Lax"
    )


def new_visitor_token() -> str:
    """The value of a visitor's cookie: it opens nothing, it ties a form to a browser."""
    return secrets.token_urlsafe(24)


def csrf_token(cookie: str) -> str:
    """What forms carry: it follows from the cookie, which no other site can read."""
    return hmac.new(cookie.encode(), b"csrf", hashlib.sha256).hexdigest()


def get_theme(asked: Request) -> str | None:
    """`light` or `dark`; None: as the reader's system has it."""
    chosen = read_cookie(asked, THEME_COOKIE)
    return chosen if chosen in THEMES else None


def _cookie_name(name: str) -> str:
    return f"__Host-{name}" if _is_https() else name


def _is_https() -> bool:
    return house().settings.public_url.startswith("https:")


def safe_next_url(text: str | None, *, most: int = _MAX_STORED_URL_LENGTH) -> str | None:
    """That address where it is a page for somebody who is signed in; None for any other text."""
    if not text or len(text) > most:
        return None
    path, _, query = text.partition("?")
    if not _PATH.fullmatch(path) or not _QUERY.fullmatch(query):
        return None
    got, sent = match_rule(path, "GET"), match_rule(path, "POST")
    if got is None or (sent is not None and sent.rule != got.rule):
        return None  # as /scopes/preview, which is no agent's page
    access = stated_by(current_app.view_functions[got.endpoint])
    return text if access is not None and access.session else None


def match_rule(path: str, method: str) -> Rule | None:
    try:
        rule, _ = current_app.url_map.bind("").match(path, method=method, return_rule=True)
    except (HTTPException, RequestRedirect):
        return None
    return rule


def referring_page(asked: Request, *, most: int = _MAX_STORED_URL_LENGTH) -> str | None:
    """The page of ours that its form was on."""
    return safe_next_url(
        (asked.referrer or "").removeprefix(house().settings.public_url), most=most
    )


def nearest_page(asked: Request, *, most: int = _MAX_STORED_URL_LENGTH) -> str:
    """The page that a request belongs to, which can be got.

    That is its own address; of a form, the page that it was on, or else the nearest above where it went.
    """
    if asked.method == "GET":
        query = asked.query_string.decode("ascii", "replace")
        whole = safe_next_url(f"{asked.path}?{query}" if query else asked.path, most=most)
    else:
        whole = referring_page(asked, most=most)
    path, found = asked.path, whole
    while found is None and path:
        found, path = safe_next_url(path), path.rpartition("/")[0]
    return found or HOME


def sign_in_url(asked: Request, wanted: str | None = None) -> str:
    """The page to sign in, which remembers what was asked for, or where else it goes on."""
    wanted = wanted or nearest_page(asked)
    if wanted == HOME:
        return SIGN_IN
    return f"{SIGN_IN}?{NEXT_FIELD}={quote(wanted, safe='/')}"


def url_after_sign_in(asked: Request) -> str:
    """Where a browser that has just signed in goes on."""
    return safe_next_url(read_cookie(asked, NEXT_COOKIE)) or HOME
