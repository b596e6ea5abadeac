"""Form input that is saved on the server between requests, so that it never appears in a URL.

The guard saves a form only if all of its fields are listed, either in this module or by its
`SensitiveAction`. Never list a field that can hold a secret, unless it is in `_ENCRYPTED_FIELDS`.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from urllib.parse import urlencode

import orjson
from flask import request, url_for
from sqlalchemy.orm import Session
from werkzeug.datastructures import MultiDict

from blueprints.console.common.edit_form import FINGERPRINT_PREFIX
from blueprints.console.common.responses import referring_page
from blueprints.console.common.return_link import BACK_FIELD, find_return_url
from blueprints.console.common.sensitive_actions import SensitiveAction
from blueprints.console.common.shown import SHOWN_FIELD
from blueprints.console.common.user import current_user
from restante.crypto import DecryptionFailed, Encryptor
from restante.members.drafts import (
    MAX_ACTION_LENGTH,
    MAX_DRAFT_BYTES,
    Draft,
    read_draft,
    save_draft,
)
from restante.members.sessions import SignedIn
from restante.models.members import Member
from restante.tokens import decode_base64url, encode_base64url
from restante_server.extensions import app_state

DRAFT_FIELD = "draft"
QUERY_FIELD = "?"
"""The field of a draft that holds the query string of the form's action."""
DEFAULT_LABEL = "Submit form"
BULK_FORMS = {
    "redrive": "console.redrive.confirm",
    "discard": "console.redrive.confirm_discard",
}
"""The endpoint of each bulk action's form. The forms share their input."""
INPUT_FIELDS = frozenset(
    {
        *("audit_reason", "typed", "name", "description", "slug", "email", "text"),
        *("response", "proposal", "field-N", "answered_by"),
        *("scope", "grant", "previous_grant", "new_project", "capabilities"),
        *("recipient", "type", "title", "payload", "correlation_id", "ordering_key"),
        *("delay_seconds", "cron", "timezone"),
        *(
            "max_in_flight",
            "max_pending",
            "max_claims_per_hour",
            "max_wait_seconds",
            "max_attempts",
            "max_hops",
        ),
        *("backoff", "backoff_max", "keep_payload_seconds", "allowed_origins", "redacted_paths"),
        *("recipients", "types", "supersede_types", "ordering_key_pointer"),
        *("signature_header", "type_from", "id_from", "title_from"),
    }
)
"""The fields that take time to fill in. A form that has one of them is worth saving."""
_SAVABLE_FIELDS = INPUT_FIELDS | {
    *("form_key", "client", "copy_of", "from_step", "decision", "choice", "discard", "lease"),
    *("project", "force", "on_quarantine"),
    *("keep_payload_seconds_unit", "require_signatures", "protocol_mcp", "protocol_a2a"),
    *(SHOWN_FIELD, "edited", "preview"),
    *("event", "counted", "counted_events", "sender", "status", "since", "until"),
}
"""The input fields, and the hidden fields and choices that accompany them."""
_NOT_TYPED = ("scope", "grant", "previous_grant", "typed")
_TYPED_LABELS = {"audit_reason": "Reason", "cron": "Expression", "timezone": "Time zone"}
_OMITTED_FIELDS = ("csrf", "step")
"""Without `step`, an amended payload is previewed again."""
_ENCRYPTED_FIELDS = ("user_code", SHOWN_FIELD)
"""A device's code is stored nowhere else, and a callback's URL can contain a token."""
_BULK_DRAFT = "/quarantine"
"""The `action` that marks a draft as the input of a bulk form."""
_BULK_FIELDS = frozenset({"audit_reason", "rollout", "force"})
_NOT_FROM_URL = _BULK_FIELDS | {"csrf", "fault", "field"}


def save_form(session: Session, owner: SignedIn | Member) -> str | None:
    """Save the submitted form, and return the draft's id.

    Args:
        session: The open transaction.
        owner: The session that owns the draft, or the member if the session has expired.

    Returns:
        None if the form has nothing to save, may hold a secret, or is too large.

    """
    fields = [item for item in request.form.items(multi=True) if item[0] not in _OMITTED_FIELDS]
    names = {_generalize(name) for name, _ in fields if not name.startswith(FINGERPRINT_PREFIX)}
    if not names <= _SAVABLE_FIELDS or not names & INPUT_FIELDS:
        return None
    if request.query_string:
        fields.append((QUERY_FIELD, request.query_string.decode("ascii", "replace")))
    return _save_if_it_fits(session, owner, Draft(request.path, referring_page(), tuple(fields)))


def list_typed_text() -> list[tuple[str, str]]:
    """Return the labels and texts of the submitted input, for a page that cannot offer the form."""
    return [
        (_label_field(name), text)
        for name, text in request.form.items()
        if _generalize(name) in INPUT_FIELDS and name not in _NOT_TYPED and text.strip()
    ]


def _generalize(name: str) -> str:
    return re.sub(r"^field-[0-9]+$", "field-N", name)


def _label_field(name: str) -> str:
    if name.startswith("field-"):
        return "Field of the proposal"
    return _TYPED_LABELS.get(name) or name.replace("_", " ").capitalize()


def save_sensitive_form(
    session: Session, owner: SignedIn | Member, action: SensitiveAction
) -> str | None:
    """Save the form of a sensitive action as `save_form` does, even if it is only a button."""
    fields = [item for item in request.form.items(multi=True) if item[0] != "csrf"]
    if not action.can_save(name for name, _ in fields):
        return None
    # A view can read other parameters of the URL too, but the member would not see them.
    if back_url := find_return_url():
        fields.append((QUERY_FIELD, urlencode({BACK_FIELD: back_url})))
    return _save_if_it_fits(session, owner, Draft(request.path, referring_page(), tuple(fields)))


def _save_if_it_fits(session: Session, owner: SignedIn | Member, draft: Draft) -> str | None:
    if len(draft.action) > MAX_ACTION_LENGTH or len(orjson.dumps(draft.fields)) > MAX_DRAFT_BYTES:
        return None
    return save_draft(session, owner, _convert_fields(draft, _encrypt))


def decrypt_fields(draft: Draft) -> Draft:
    """Return a saved form as it was submitted. A field is empty if the secret key has been replaced."""
    return _convert_fields(draft, _decrypt)


def _convert_fields(draft: Draft, convert: Callable[[Encryptor, str], str]) -> Draft:
    encryptor = Encryptor(app_state().settings.secret_keys, "saved forms")
    fields = (
        (name, convert(encryptor, text) if name in _ENCRYPTED_FIELDS else text)
        for name, text in draft.fields
    )
    return replace(draft, fields=tuple(fields))


def _encrypt(encryptor: Encryptor, text: str) -> str:
    return encode_base64url(encryptor.encrypt(text.encode(), ""))


def _decrypt(encryptor: Encryptor, text: str) -> str:
    try:
        return encryptor.decrypt(decode_base64url(text), "").decode()
    except DecryptionFailed:
        return ""


def save_bulk_form(session: Session, **extra: str) -> str:
    """Save the input that the bulk forms share, plus `extra`, and return the draft's id."""
    fields = [(name, value) for name, value in request.form.items() if name in _BULK_FIELDS]
    return save_draft(session, current_user, Draft(_BULK_DRAFT, None, (*fields, *extra.items())))


def is_bulk_form() -> bool:
    """Return whether the request shows or submits the form of a bulk redrive or discard."""
    return request.path in [url_for(endpoint, back=None) for endpoint in BULK_FORMS.values()]


def save_interrupted_bulk_form(session: Session, member: Member) -> str | None:
    """Save a bulk form's input and selection after the session has expired.

    Returns:
        The URL that resumes the form after sign-in, or None if the form is too large.

    """
    # Anyone can write a link, so a URL may select events, but must not fill in the form.
    selection = [item for item in request.args.items(multi=True) if item[0] not in _NOT_FROM_URL]
    # A misspelled filter is saved too, because leaving it out would select more events.
    fields = (*selection, *(item for item in request.form.items(multi=True) if item[0] != "csrf"))
    draft_id = _save_if_it_fits(session, member, Draft(_BULK_DRAFT, None, fields))
    return draft_id and f"{request.path}?{DRAFT_FIELD}={draft_id}"


def load_bulk_form(session: Session) -> MultiDict[str, str]:
    """Return the fields of the bulk draft that the URL names, or no fields."""
    draft = read_draft(session, current_user, request.args.get(DRAFT_FIELD, ""))
    return MultiDict(draft.fields if draft is not None and draft.action == _BULK_DRAFT else ())
