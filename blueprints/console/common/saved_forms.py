"""Save a form while the member signs in or re-authenticates, and complete a confirmed one.

A page that shows a saved sensitive action has the field `saved_form`, with the draft's id and a
fingerprint of the text shown. When that field reaches the action's URL, the guard deletes the draft
and gives its fields to the view, in one transaction. A draft never changes, so the view receives
exactly what the page showed, and at most once. No GET request completes an action.
"""

from __future__ import annotations

from dataclasses import dataclass
from urllib.parse import quote

from flask import current_app, request
from sqlalchemy.orm import Session
from werkzeug.datastructures import ImmutableMultiDict, MultiDict

from blueprints.api_common.auth import find_access
from blueprints.console.common import drafts
from blueprints.console.common.forms import SAVED_FORM_FIELD, InvalidInput
from blueprints.console.common.responses import match_rule
from blueprints.console.common.sensitive_actions import Description, SensitiveAction
from blueprints.console.common.user import current_user
from restante.errors import NotFound
from restante.members.drafts import Draft, delete_draft, read_draft
from restante.members.sessions import SignedIn
from restante.models.members import Member
from restante.permissions.roles import permission_error

VIEW_ATTRIBUTE = "restante_saved_form"
"""The attribute of a guarded view that holds its `SavedForm`."""


class DraftNotFound(NotFound):
    """The saved form was already submitted, has expired or belongs to another session."""


@dataclass(frozen=True, slots=True)
class SavedForm:
    """How a view's form is saved and resumed.

    Attributes:
        label: The text of the button that finally submits the form.
        sensitive_action: The description of the action, if it can require sudo mode.
    """

    label: str
    sensitive_action: SensitiveAction | None


def find_saved_form(path: str) -> SavedForm | None:
    """Return how to resume the form that posts to `path`, or None if no guarded view takes it."""
    rule = match_rule(path, "POST")
    view = None if rule is None else current_app.view_functions[rule.endpoint]
    return getattr(view, VIEW_ATTRIBUTE, None)


def find_sensitive_action(path: str) -> SensitiveAction | None:
    """Return the action of the form that posts to `path`, if it can require sudo mode."""
    form = find_saved_form(path)
    return None if form is None else form.sensitive_action


def save_form(session: Session, owner: SignedIn | Member) -> str | None:
    """Save the submitted form, which has passed the CSRF check, and return the draft's id if any."""
    form = find_saved_form(request.path) if request.method == "POST" else None
    if form is None:
        return None
    if form.sensitive_action is None:
        return drafts.save_form(session, owner)
    # A second draft of the same form could be completed a second time.
    return read_confirmed_id() or drafts.save_sensitive_form(session, owner, form.sensitive_action)


def load_draft(session: Session, draft_id: str) -> Draft:
    """Return one of the member's saved forms, or raise DraftNotFound."""
    draft = read_draft(session, current_user, draft_id)
    if draft is None or find_saved_form(draft.action) is None:
        raise DraftNotFound
    return draft


def describe_action(session: Session, path: str, draft: Draft | None = None) -> Description | None:
    """Describe the sensitive action at `path`, with the values of `draft`. Return None for others.

    Raises:
        PermissionDenied: The member's role does not allow the action.
        NotFound: The action's target does not exist.
    """
    if (action := find_sensitive_action(path)) is None:
        return None
    endpoint, variables = current_app.url_map.bind("").match(path, method="POST")
    access = find_access(current_app.view_functions[endpoint])
    if access and access.permission and not current_user.can(access.permission):
        raise permission_error(access.permission)
    # An earlier version may have saved fields that the action does not show.
    if draft is not None and not action.can_save(_read_fields(draft)):
        raise DraftNotFound
    return action.describe(session, variables, None if draft is None else _read_fields(draft))


def build_action_url(draft: Draft) -> str:
    """Return the URL that a saved form is submitted to."""
    # A browser would read a `\`, `?` or `#` in a URL's variable as part of another URL.
    path, query = quote(draft.action), dict(draft.fields).get(drafts.QUERY_FIELD)
    return f"{path}?{query}" if query else path


def format_confirmation(draft_id: str, description: Description) -> str:
    """Return the value of `saved_form` for a page that shows this description."""
    return f"{draft_id}.{description.fingerprint}"


def read_confirmed_id() -> str:
    """Return the id of the draft that the submitted form confirms, or an empty string."""
    return request.form.get(SAVED_FORM_FIELD, "").partition(".")[0]


def restore_confirmed_form(session: Session) -> None:
    """If the request confirms a draft, delete the draft and make its fields the request's form.

    Raises:
        DraftNotFound: The draft is gone, or is for another URL.
        InvalidInput: The action's description has changed since the member saw it.
    """
    if request.method != "POST" or not (draft_id := read_confirmed_id()):
        return
    draft, confirmation = load_draft(session, draft_id), request.form[SAVED_FORM_FIELD]
    description = describe_action(session, draft.action, draft)
    if draft.action != request.path or description is None or not delete_draft(session, draft_id):
        raise DraftNotFound
    if confirmation != format_confirmation(draft_id, description):
        raise InvalidInput(
            "The details of this action changed after you saw them. Nothing was changed. "
            "Go back, and review them again.",
            title="The details have changed",
        )
    fields = _read_fields(draft)
    fields[SAVED_FORM_FIELD] = confirmation  # The transaction may be retried.
    request.form = ImmutableMultiDict(fields)


def _read_fields(draft: Draft) -> MultiDict[str, str]:
    return MultiDict([field for field in draft.fields if field[0] != drafts.QUERY_FIELD])
