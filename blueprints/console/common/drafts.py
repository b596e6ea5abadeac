"""Form input that is saved on the server between requests, so that it never appears in a URL."""

from __future__ import annotations

from flask import request, url_for
from sqlalchemy.orm import Session
from werkzeug.datastructures import MultiDict

from blueprints.console.common.edit_form import FINGERPRINT_PREFIX, EditForm
from blueprints.console.common.responses import referring_page
from blueprints.console.common.user import current_user
from restante.members.drafts import Draft, read_draft, save_draft
from restante.members.sessions import SignedIn
from restante.models.members import Member

DRAFT_FIELD = "draft"
BULK_FORMS = {
    "redrive": "console.redrive.confirm",
    "discard": "console.redrive.confirm_discard",
}
"""The endpoint of each bulk action's form. The forms share their input."""
_SAVABLE_FIELDS = frozenset(
    {
        *("audit_reason", "name", "email", "role", "scope", "unsigned", "step", "form_key"),
        *("change", "agent", "grant", "shown", "project", "preset"),
        *("new_project", "capabilities", "next", "requested", "client", "previous_grant"),
    }
)
"""Fields that hold no secret. A form with any other field is not saved and must be typed again."""
_BULK_DRAFT = "/quarantine"
"""The `action` that marks a draft as the input of a bulk form."""
_BULK_FIELDS = frozenset({"audit_reason", "rollout", "force"})


def save_form(
    session: Session, owner: SignedIn | Member, form: type[EditForm] | None
) -> str | None:
    """Save the submitted form, and return the draft's id. Return None if it may hold a secret.

    The fields of `form` and their fingerprints are known to hold no secret.
    """
    savable = _SAVABLE_FIELDS.union(form.list_names() if form else ())
    fields = [(name, value) for name, value in request.form.items(multi=True) if name != "csrf"]
    if any(name.removeprefix(FINGERPRINT_PREFIX) not in savable for name, _ in fields):
        return None
    return save_draft(session, owner, Draft(request.path, referring_page(), tuple(fields)))


def save_bulk_form(session: Session, **extra: str) -> str:
    """Save the input that the bulk forms share, plus `extra`, and return the draft's id."""
    fields = [(name, value) for name, value in request.form.items() if name in _BULK_FIELDS]
    return save_draft(session, current_user, Draft(_BULK_DRAFT, None, (*fields, *extra.items())))


def save_interrupted_bulk_form(session: Session, member: Member) -> str | None:
    """Save a bulk form's input and selection after the session has expired.

    Returns:
        The URL that resumes the form after sign-in, or None if the request is not a bulk form.

    """
    if request.path not in [url_for(endpoint, back=None) for endpoint in BULK_FORMS.values()]:
        return None
    submitted: MultiDict[str, str] = request.values
    # A misspelled filter is saved too, because leaving it out would select more events.
    fields = [(name, value) for name, value in submitted.items(multi=True) if name != "csrf"]
    draft_id = save_draft(session, member, Draft(_BULK_DRAFT, None, tuple(fields)))
    return f"{request.path}?{DRAFT_FIELD}={draft_id}"


def load_bulk_form(session: Session) -> MultiDict[str, str]:
    """Return the fields of the bulk draft that the URL names, or no fields."""
    draft = read_draft(session, current_user, request.args.get(DRAFT_FIELD, ""))
    return MultiDict(draft.fields if draft is not None and draft.action == _BULK_DRAFT else ())
