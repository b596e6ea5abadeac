"""Flask's session cookie, which holds only the messages of `flash`. Sign-ins are database rows."""

from __future__ import annotations

from flask import Flask, Request, Response, request
from flask.sessions import (
    NullSession,
    SecureCookieSession,
    SecureCookieSessionInterface,
    SessionMixin,
)

from blueprints.console.common import cookies


class FlashSessionInterface(SecureCookieSessionInterface):
    """Gives the cookie the attributes of the console's other cookies, and spares the API its cost."""

    _no_session = NullSession()

    def open_session(self, app: Flask, request: Request) -> SecureCookieSession | None:
        has_cookies = "HTTP_COOKIE" in request.environ
        return super().open_session(app, request) if has_cookies else self._no_session

    def save_session(self, app: Flask, session: SessionMixin, response: Response) -> None:
        # A view flashes its success before the commit, which can still fail.
        if session.modified and (request.method == "GET" or response.status_code < 400):
            super().save_session(app, session, response)

    def get_cookie_name(self, app: Flask) -> str:
        return cookies.cookie_name(cookies.FLASH_COOKIE)

    def get_cookie_secure(self, app: Flask) -> bool:
        return cookies.is_https()

    def get_cookie_samesite(self, app: Flask) -> str:
        return "Lax"
