"""Flask's session cookie, which holds only the messages of `flash`. Sign-ins are database rows."""

from __future__ import annotations

from flask import Flask, Request, Response, request
from flask.sessions import (
    SecureCookieSession,
    SecureCookieSessionInterface,
    SessionMixin,
)

from blueprints.console.common import cookies


class FlashSessionInterface(SecureCookieSessionInterface):
    """Gives the cookie the attributes of the console's other cookies, and spares the API its cost."""

    def open_session(self, app: Flask, request: Request) -> SecureCookieSession | None:
        if cookies.FLASH_COOKIE not in request.environ.get("HTTP_COOKIE", ""):
            return SecureCookieSession()
        return super().open_session(app, request)

    def save_session(self, app: Flask, session: SessionMixin, response: Response) -> None:
        # A view flashes its success before the commit, which can still fail.
        if session.modified and (request.method == "GET" or response.status_code < 400):
            # Flask-Login's keys must not reach the browser, because a cookie cannot be revoked.
            for key in session.keys() - {"_flashes"}:
                del session[key]
            if session or self.get_cookie_name(app) in request.cookies:
                super().save_session(app, session, response)

    def get_cookie_name(self, app: Flask) -> str:
        return cookies.cookie_name(cookies.FLASH_COOKIE)

    def get_cookie_secure(self, app: Flask) -> bool:
        return cookies.is_https()

    def get_cookie_samesite(self, app: Flask) -> str:
        return "Lax"
