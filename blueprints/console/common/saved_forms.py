"""Save a form while the member signs in or re-authenticates, and complete a confirmed one.

A page that shows a saved sensitive action has the field `saved_form`, with the draft's id and a
fingerprint of the text shown. When that field reaches the action's URL, the guard deletes the draft
and gives its fields to the view, in one transaction. A draft never changes, so the view receives
exactly what the page showed, and at most once. No GET request completes an action.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from urllib.parse import quote

from flask import current_app, flash, g, render_template, request
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug.datastructures import ImmutableMultiDict, MultiDict

from blueprints.api_common.auth import find_access
from blueprints.console.common import drafts
from blueprints.console.common.forms import (
    CSRF_FIELD,
    FORM_KEY_FIELD,
    SAVED_FORM_FIELD,
    InvalidInput,
)
from blueprints.console.common.responses import (
    MAX_URL_LENGTH,
    match_rule,
    nearest_page,
    nearest_parent_page,
    requested_url,
)
from blueprints.console.common.sensitive_actions import Description, SensitiveAction
from blueprints.console.common.shown import (
    SHOWN_FIELD,
    DetailsChanged,
    Shows,
    list_differences,
    require_unchanged,
)
from blueprints.console.common.user import current_user
from restante.errors import NotFound
from restante.inbox.publishing.idempotency import reserve_if_unused
from restante.members.drafts import Draft, delete_draft, read_draft
from restante.members.sessions import SignedIn
from restante.models.members import Member
from restante.models.types import not_null
from restante.permissions.roles import permission_error
from restante_server.extensions import htmx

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
        shows, resume: See `permission_required`.
    """

    label: str
    sensitive_action: SensitiveAction | None
    shows: Shows | None
    resume: Callable[..., ResponseReturnValue] | None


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
    return drafts.decrypt_fields(draft)


def describe_action(session: Session, path: str, draft: Draft | None = None) -> Description | None:
    """Describe the sensitive action at `path`, with the values of `draft`. Return None for others."""
    if (action := find_sensitive_action(path)) is None:
        return None
    fields = None if draft is None else _read_fields(draft)
    # An earlier version may have saved fields that the action does not show.
    if fields is not None and not action.can_save(fields):
        raise DraftNotFound
    return describe_form(session, path, fields)


def describe_form(session: Session, path: str, fields: MultiDict[str, str] | None) -> Description:
    """Describe what the form that posts to `path` affects, with those fields that its action declares.

    Raises:
        PermissionDenied: The member's role does not allow the action.
        NotFound: The action's target does not exist.
    """
    form, variables = _match_allowed_form(path)
    action = form.sensitive_action or SensitiveAction(form.label)
    shown = form.shows(session, variables) if form.shows else {}
    return action.describe(session, variables, shown, fields)


def resume_on_own_page(session: Session, draft: Draft) -> ResponseReturnValue | None:
    """Render a saved form on its own page, or return None if its view cannot do that."""
    form, variables = _match_allowed_form(draft.action)
    if form.resume is None:
        return None
    request.form = ImmutableMultiDict(_read_fields(draft))
    g.resumed_blueprint = not_null(match_rule(draft.action, "POST")).endpoint.rpartition(".")[0]
    return form.resume(session, **variables)


def resume_with(render: Callable[..., ResponseReturnValue]) -> Callable[..., ResponseReturnValue]:
    """Return a `resume` function that renders a form's page, and says that nothing is saved yet."""

    def resume(session: Session, **variables: str) -> ResponseReturnValue:
        mark_resumed()
        return render(session, **variables)

    return resume


def mark_resumed() -> None:
    """Tell the member that the form in `request.form` still has to be submitted."""
    if key := request.form.get(FORM_KEY_FIELD):
        g.form_key = key  # The form then acts once, even if this page is opened twice.
    if not htmx:
        flash("Your form has not been submitted yet. Check it, then submit it.", "info")


def _match_allowed_form(path: str) -> tuple[SavedForm, Mapping[str, str]]:
    """Return the form that posts to `path` and the URL's variables, or raise PermissionDenied."""
    endpoint, variables = current_app.url_map.bind("").match(path, method="POST")
    view = current_app.view_functions[endpoint]
    access = find_access(view)
    if access and access.permission and not current_user.can(access.permission):
        raise permission_error(access.permission)
    return getattr(view, VIEW_ATTRIBUTE), variables


def render_changes(session: Session, error: DetailsChanged) -> ResponseReturnValue:
    """Show how the values of the submitted form have changed, and offer it again with its input."""
    replaced = (CSRF_FIELD, FORM_KEY_FIELD, SAVED_FORM_FIELD, SHOWN_FIELD)
    page = render_template(
        "console/changed.html",
        action=requested_url(),
        current=error.current,
        differences=list_differences(error.current),
        description=describe_form(session, request.path, request.form),
        fields=[field for field in request.form.items(multi=True) if field[0] not in replaced],
        back_url=nearest_page(max_length=MAX_URL_LENGTH),
    )
    return page, 409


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


def check_before_confirmation(
    session: Session, form: SavedForm, variables: Mapping[str, str]
) -> None:
    """Raise DetailsChanged at once, so that the member does not confirm a form in vain."""
    if form.shows is not None and SHOWN_FIELD in request.form:
        require_unchanged(form.shows(session, variables))


def check_submitted_form(session: Session, form: SavedForm, variables: Mapping[str, str]) -> None:
    """Restore the draft that the request confirms, if any, and check what the member has seen.

    Raises:
        DraftNotFound: The draft is gone, or is for another URL.
        DetailsChanged: The form's page showed other values.
        InvalidInput: The page that confirmed the draft showed another description.
    """
    if request.method != "POST":
        return
    is_confirmation = form.sensitive_action is not None and read_confirmed_id()
    is_as_described = _restore_confirmed_form(session) if is_confirmation else True
    if form.shows is not None:
        require_unchanged(form.shows(session, variables))
    if not is_as_described:
        raise InvalidInput(
            "The details of this action changed after you saw them. Nothing was changed. "
            "Go back, and review them again.",
            title="The details have changed",
            back_url=nearest_parent_page(),
        )


def _restore_confirmed_form(session: Session) -> bool:
    """Delete the draft and make its fields the request's form. Return whether its description holds."""
    draft_id, confirmation = read_confirmed_id(), request.form[SAVED_FORM_FIELD]
    draft = load_draft(session, draft_id)
    description = describe_action(session, draft.action, draft)
    if draft.action != request.path or description is None or not delete_draft(session, draft_id):
        raise DraftNotFound
    fields = _read_fields(draft)
    # A form that was sent twice has two drafts, with the same key.
    if (key := fields.get(FORM_KEY_FIELD)) and not reserve_if_unused(
        session, current_user.member, f"{request.path} {key}"
    ):
        raise DraftNotFound
    fields[SAVED_FORM_FIELD] = confirmation  # The transaction may be retried.
    request.form = ImmutableMultiDict(fields)
    return confirmation == format_confirmation(draft_id, description)


def _read_fields(draft: Draft) -> MultiDict[str, str]:
    return MultiDict([field for field in draft.fields if field[0] != drafts.QUERY_FIELD])
