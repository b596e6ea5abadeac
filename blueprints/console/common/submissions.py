"""Make a form that is submitted twice act once, and show the same result both times.

Every form has a random `form_key`. If a submission ends in a redirect, the redirect is stored under
that key, and a repeat gets it again. A form that was shown again with an error can be resubmitted.

A browser drops the first response of a double click, so for a minute a repeat also gets its
cookies. They can hold a new secret, or a new session's token. The redirect is therefore encrypted
with a key that derives from the whole form, which the server does not keep.
"""

from __future__ import annotations

import hashlib
import secrets
import time
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import TypeVar

import flask
import orjson
from flask import g, request
from flask.sessions import session_json_serializer
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common.forms import CSRF_FIELD, FORM_KEY_FIELD
from restante.crypto import DecryptionFailed, Encryptor
from restante.errors import IdempotencyKeyReused
from restante.inbox.publishing.idempotency import delete_key, lock_value, store_result
from restante.storage.clock import database_now
from restante.tokens import decode_base64url, encode_base64url
from restante_server.extensions import run_transaction
from restante_server.fairness.scheduler import release_permit

T = TypeVar("T")

REPEAT_PERIOD = timedelta(minutes=1)
"""How long a repeat gets the cookies of the first response, or waits for that response."""
_WAIT_SECONDS = 0.2


class _StillRunning(Exception):
    """The first submission is in a view that has its own transactions."""


def get_form_key() -> str:
    """Return the key that the forms of the current response share."""
    return str(g.setdefault("form_key", secrets.token_urlsafe(16)))


def allow_resubmission() -> None:
    """Declare that the response redirects back to the form, and that the action has not happened."""
    g.allows_resubmission = True


class Submission:
    """The form of the current request. Use it only after the request has passed the CSRF check.

    Attributes:
        id: The owner of the key. It derives from the CSRF token, which outlasts a new cookie.
    """

    def __init__(self, *, is_repeatable: bool = False) -> None:
        form_key = request.method == "POST" and request.form.get(FORM_KEY_FIELD)
        self._key = f"{request.path} {form_key}" if form_key and not is_repeatable else ""
        fields = sorted(request.form.items(multi=True)) if self._key else []
        self.id = hashlib.sha256(dict(fields).get(CSRF_FIELD, "").encode()).digest()[:16]
        self._secret = hashlib.sha256(orjson.dumps([request.full_path, fields])).hexdigest()

    def run_once(self, action: Callable[[Session], ResponseReturnValue]) -> ResponseReturnValue:
        """Run an action in a transaction, unless the form was submitted before."""

        def work(session: Session) -> ResponseReturnValue:
            if (earlier := self.reserve(session)) is not None:
                return earlier
            response = action(session)
            self.finish(session, response)
            return response

        return run_transaction(work)

    def reserve(self, session: Session) -> Response | None:
        """Return the redirect of an earlier submission, or else reserve the form's key.

        Raises:
            IdempotencyKeyReused: The earlier submission had different fields.
        """
        if not self._key or not (stored := lock_value(session, self, self._key)):
            return None
        is_recent = database_now(session) - datetime.fromisoformat(stored["at"]) < REPEAT_PERIOD
        if stored["redirect"] is not None:
            return self._replay(stored["redirect"], is_recent=is_recent)
        if is_recent:
            raise _StillRunning
        return None  # The server stopped during the first submission.

    def keep_running(self, session: Session) -> None:
        """Make repeats wait until a later transaction calls `finish`."""
        self._store(session, None)

    def finish(self, session: Session, response: ResponseReturnValue | None) -> None:
        """Store the response if it is a redirect. Otherwise, free the key."""
        if not self._key:
            return
        if (
            not isinstance(response, Response)
            or not response.location
            or g.get("allows_resubmission")
        ):
            delete_key(session, self, self._key)
            return
        headers = [item for item in response.headers if not item[0].startswith("Content-")]
        redirect = [response.status_code, headers, flask.session.get("_flashes", [])[-1:]]
        plaintext = session_json_serializer.dumps(redirect).encode()
        self._store(session, encode_base64url(self._build_encryptor().encrypt(plaintext, "")))

    def finish_after(self, view: Callable[[], ResponseReturnValue]) -> ResponseReturnValue:
        """Run a view that has its own transactions, and then call `finish`."""
        response = None
        try:
            return (response := view())
        finally:
            if self._key:
                run_transaction(lambda session: self.finish(session, response))

    def _store(self, session: Session, redirect: str | None) -> None:
        if self._key:
            result = {"at": database_now(session), "redirect": redirect}
            store_result(session, self, self._key, result)

    def _replay(self, redirect: str, *, is_recent: bool) -> Response:
        try:
            plaintext = self._build_encryptor().decrypt(decode_base64url(redirect), "")
        except DecryptionFailed:
            raise IdempotencyKeyReused from None
        status, headers, messages = session_json_serializer.loads(plaintext.decode())
        for category, message in messages:
            flask.flash(message, category)
        kept = [(name, text) for name, text in headers if is_recent or name != "Set-Cookie"]
        return Response(status=status, headers=kept)

    def _build_encryptor(self) -> Encryptor:
        return Encryptor([self._secret], "form results")


def run_when_finished(work: Callable[[Session], T]) -> T:
    """Run a transaction that calls `Submission.reserve`, once no earlier submission is running."""
    while True:
        try:
            return run_transaction(work)
        except _StillRunning:
            release_permit()
            time.sleep(_WAIT_SECONDS)
