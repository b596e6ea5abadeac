"""Show a new secret once, on a page that the browser can reload or go back to.

The secret travels through the redirect in a sealed cookie, which the page deletes. The parameter
`new` stays in the URL, so that a later visit can explain that the secret is gone.
"""

from __future__ import annotations

from datetime import timedelta
from urllib.parse import urlsplit

from flask import after_this_request, redirect, request
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common.cookies import SECRET_COOKIE, delete_cookie, read_cookie, set_cookie
from blueprints.console.common.guard import is_background_request
from blueprints.console.common.sealed import seal, unseal

_LIFETIME = timedelta(minutes=1)
_MAX_COOKIE_LENGTH = 1_000


def redirect_with_secret(session: Session, url: str, secret: str) -> Response:
    """Redirect to a page that calls `take_secret`. In its URL, `new` names what was created."""
    response = redirect(url, 303)
    token = seal(session, secret, purpose=f"secret {urlsplit(url).path}", lifetime=_LIFETIME)
    set_cookie(response, SECRET_COOKIE, token, max_age=_LIFETIME)
    return response


def take_secret(session: Session) -> str | None:
    """Return the secret that was just created for this page, and make the browser forget it."""
    token = read_cookie(SECRET_COOKIE, max_length=_MAX_COOKIE_LENGTH)
    if token is None or "new" not in request.args or is_background_request():
        return None
    secret = unseal(session, token, purpose=f"secret {request.path}")
    if secret is not None:
        after_this_request(_delete_secret_cookie)
    return secret


def _delete_secret_cookie(response: Response) -> Response:
    delete_cookie(response, SECRET_COOKIE)
    return response
