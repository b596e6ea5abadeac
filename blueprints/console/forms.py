"""What is wrong with a form or an address: by the field it is wrong in, or as a page that says so."""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

import orjson
from flask import request

from restante.errors import IdempotencyKeyReused, RestanteError, ValidationFailed
from restante.identity.sessions import SignedIn
from restante.inbox.idempotency import keep, replay, request_hash
from restante.storage.transaction import Session

FORM_KEY_FIELD = "form_key"
_MAX_FORM_KEY_LENGTH = 64
ALREADY_SUBMITTED = (
    "This form was sent a moment ago already, and what it made was shown there, once. "
    "Nothing more was made. Where it was not seen, revoke it and make another."
)
FINGERPRINT_PREFIX = "was-"
INVALID_DATETIME = "write a day, 2031-05-01, or an instant, 2031-05-01T09:30"


class InvalidInput(RestanteError):
    """What is asked for is not understood. `there`: where it can be said better."""

    def __init__(self, detail: str, *, title: str = "Not understood", there: str = "") -> None:
        super().__init__(detail)
        self.title = title
        self.there = there


def join_errors(faults: Mapping[str, str]) -> str:
    """All of them as one text, each after what it is a fault of."""
    told = (f"{name[:1].upper()}{name[1:]}: {said}." for name, said in faults.items())
    return " ".join(told)


def field_errors(error: ValidationFailed) -> dict[str, str]:
    """{the field: the sentence}; of several in one field (`/scopes/3`) the first."""
    found: dict[str, str] = {}
    for fault in error.members.get("errors", ()):
        field = str(fault["pointer"]).strip("/").partition("/")[0]
        found.setdefault(field, str(fault["detail"]))
    return found


def new_form_key() -> str:
    """For a form that is shown now."""
    return secrets.token_urlsafe(16)


def create_once(session: Session, who: SignedIn, create: Callable[[], bytes]) -> bytes:
    """The id that `create` makes, or that it made when this form was sent for the first time.

    A form without a key is carried out as often as it is sent. Raises IdempotencyInFlight, and
    IdempotencyKeyReused where it said something else then.
    """
    made = previous_result(session, who)
    if made is None:
        made = create()
        save_result(session, who, made)
    return made


def save_result(session: Session, who: SignedIn, made: bytes) -> None:
    """That this form, as it was sent, made that, for `made_before`."""
    if key := _form_key():
        keep(session, who.operator, key, [made.hex(), _hash_form()])


def previous_result(session: Session, who: SignedIn) -> bytes | None:
    """What it made when this form was sent for the first time; None: this is that time.

    Raises IdempotencyKeyReused where what it made was made of something else.
    """
    key = _form_key()
    if not key:
        return None
    # the key alone: what was refused made nothing, and may be mended and sent again
    made = replay(session, who.operator, key, request_hash("POST", request.path, b""))
    if made is None:
        return None
    if isinstance(made, str):  # kept by a release that did not ask what it was made of
        return bytes.fromhex(made)
    known, sent = made
    if sent != _hash_form():
        raise IdempotencyKeyReused
    return bytes.fromhex(known)


def _hash_form() -> str:
    """Of all that the form says; not of its token, which is another one in every session."""
    fields = sorted(
        (name, text)
        for name, texts in request.form.lists()
        if name not in (FORM_KEY_FIELD, "csrf")
        for text in texts
    )
    said = repr(fields).encode("utf-8", "surrogatepass")
    return hashlib.sha256(said).hexdigest()


def _form_key() -> str:
    return request.form.get(FORM_KEY_FIELD, "")[:_MAX_FORM_KEY_LENGTH]


@dataclass(frozen=True, slots=True)
class FormChanges:
    """{setting: what is wanted} of those that this form changes; of these `crossed`: another did too."""

    changed: Mapping[str, Any]
    crossed: frozenset[str]


def fingerprints(shown: Mapping[str, Any]) -> dict[str, str]:
    """{field: its mark}, for a form that shows these; values are as JSON has them."""
    return {f"{FINGERPRINT_PREFIX}{name}": _fingerprint(value) for name, value in shown.items()}


def submitted_fingerprints(form: Mapping[str, str]) -> dict[str, str]:
    """Those that a form came with, for the same form once more."""
    return {name: text for name, text in form.items() if name.startswith(FINGERPRINT_PREFIX)}


def find_form_changes(
    form: Mapping[str, str], wanted: Mapping[str, Any], now: Mapping[str, Any]
) -> FormChanges:
    """What a form changes of what is set `now`. Where it carries no mark, it showed something else."""
    changed = {
        name: value
        for name, value in wanted.items()
        if value != now[name] and _fingerprint(value) != form.get(FINGERPRINT_PREFIX + name)
    }
    crossed = {
        name for name in changed if _fingerprint(now[name]) != form.get(FINGERPRINT_PREFIX + name)
    }
    return FormChanges(changed, frozenset(crossed))


def conflict_errors(crossed: Iterable[str], told: Mapping[str, str]) -> dict[str, str]:
    """{setting: what is said beside it} of those that another did too; `told`: what is set now, in words."""
    return {name: f"Another has set this meanwhile: {told[name]}" for name in crossed}


def _fingerprint(value: Any) -> str:
    return hashlib.sha256(orjson.dumps(value)).hexdigest()[:16]


def parse_datetime(text: str, whole_day: timedelta = timedelta(0)) -> datetime | None:
    """A day begins at its midnight, or goes on `whole_day` longer. None: it is neither."""
    try:
        at = datetime.fromisoformat(text.removesuffix("Z"))
    except ValueError:
        return None
    if at.tzinfo is not None or not 1970 <= at.year < 9000:
        return None
    return at + whole_day if len(text) <= len("2031-05-01") else at
