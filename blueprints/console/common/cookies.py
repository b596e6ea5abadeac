"""The console's cookies, and the CSRF token that is derived from them.

If the public URL uses HTTPS, cookies are `Secure` and have the `__Host-` prefix (RFC 6265bis,
section 4.1.3). Browsers reject both over plain HTTP, which is allowed on loopback.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from datetime import timedelta
from typing import Any
from urllib.parse import urlsplit

from flask import Flask, Request, request
from flask.sessions import SecureCookieSession, SecureCookieSessionInterface, SessionMixin
from werkzeug import Response

from restante.members.sessions import get_csrf_key
from restante_server.extensions import app_state

SESSION_COOKIE = "restante-session"
VISITOR_COOKIE = "restante-visitor"
NEXT_COOKIE = "restante-next"
AUTHORIZATION_COOKIE = "restante-authorization"
THEME_COOKIE = "restante-theme"
SECRET_COOKIE = "restante-new-secret"
FLASH_COOKIE = "restante-flash"
THEMES = ("light", "dark")
_MAX_COOKIE_LENGTH = 200


def read_cookie(name: str, *, max_length: int = _MAX_COOKIE_LENGTH) -> str | None:
    """Return the cookie's value, or None if it is missing, empty or too long to be ours."""
    value = request.cookies.get(cookie_name(name), "")
    return value if value and len(value) <= max_length else None


def set_cookie(
    response: Response, name: str, value: str, *, max_age: timedelta | None = None
) -> None:
    """Set a cookie. Without `max_age` it lasts until the browser closes."""
    response.set_cookie(
        cookie_name(name), value, max_age=max_age, secure=is_https(), httponly=True, samesite="Lax"
    )


def delete_cookie(response: Response, name: str) -> None:
    """Tell the browser to delete a cookie."""
    response.delete_cookie(cookie_name(name), secure=is_https(), httponly=True, samesite="Lax")


def get_visitor_token() -> str:
    """Return the visitor cookie's value or a new one. It ties a sign-in form to one browser."""
    return read_cookie(VISITOR_COOKIE) or secrets.token_urlsafe(24)


def csrf_token(cookie: str) -> str:
    """Derive the CSRF token from a cookie's value, which other sites cannot read."""
    return hmac.new(get_csrf_key(cookie).encode(), b"csrf", hashlib.sha256).hexdigest()


def find_theme() -> str | None:
    """Return `light` or `dark`, or None to follow the operating system."""
    theme = read_cookie(THEME_COOKIE)
    return theme if theme in THEMES else None


def is_https() -> bool:
    """Return whether the public URL uses HTTPS."""
    return app_state().settings.public_url.startswith("https:")


def cookie_name(name: str) -> str:
    """Return the name under which the browser stores a cookie.

    It ends with the public URL's port, if there is one, because a browser shares cookies between
    the ports of a host (RFC 6265, section 8.5).
    """
    port = urlsplit(app_state().settings.public_url).port
    prefix, suffix = "__Host-" if is_https() else "", "" if port is None else f"-{port}"
    return f"{prefix}{name}{suffix}"


class FlashSessionInterface(SecureCookieSessionInterface):
    """Flask's session cookie, which holds only the messages of `flash`. Sign-ins are database rows.

    This gives the cookie the attributes of the console's other cookies, and spares the API its cost.
    """

    def open_session(self, app: Flask, request: Request) -> SecureCookieSession | None:
        if FLASH_COOKIE not in request.environ.get("HTTP_COOKIE", ""):
            return SecureCookieSession()
        return super().open_session(app, request)

    def save_session(self, app: Flask, session: SessionMixin, response: Any) -> None:
        # A view flashes its success before the commit, which can still fail.
        if session.modified and (request.method == "GET" or response.status_code < 400):
            # Flask-Login's keys must not reach the browser, because a cookie cannot be revoked.
            for key in session.keys() - {"_flashes"}:
                del session[key]
            if session or self.get_cookie_name(app) in request.cookies:
                super().save_session(app, session, response)

    def get_cookie_name(self, app: Flask) -> str:
        return cookie_name(FLASH_COOKIE)

    def get_cookie_secure(self, app: Flask) -> bool:
        return is_https()

    def get_cookie_samesite(self, app: Flask) -> str:
        return "Lax"
