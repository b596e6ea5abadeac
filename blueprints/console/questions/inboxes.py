"""The forms with which an admin creates a question inbox, and chooses the people who answer one."""

from __future__ import annotations

from collections.abc import Mapping

from flask import Response, request, url_for

from blueprints.api.call import Affects
from blueprints.console.forms import (
    FormError,
    conflict_errors,
    create_once,
    field_errors,
    find_form_changes,
)
from blueprints.console.guard import permission_required
from blueprints.console.inboxes.agent_settings import MAX_FORM_BYTES, parse_list, render_settings
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.lookups import load_slugs
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.agents import MAX_DESCRIPTION_LENGTH
from restante.accounts.clients import lock_live_client
from restante.accounts.names import MAX_NAME_LENGTH
from restante.accounts.projects import load_projects
from restante.errors import ValidationFailed
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.questions.answerers import list_answerers, set_answerers
from restante.questions.inboxes import create_question_inbox
from restante.storage.ids import Prefix, encode_id
from restante.storage.transaction import Session

blueprint = SectionBlueprint("question_inboxes", __name__, section="questions")

FIELD = "answered_by"


@blueprint.get("/questions/inboxes/new")
@permission_required(Permission.AGENTS_WRITE)
def new(session: Session) -> Response:
    """Show the form for a new question inbox, with the admin and one project preselected."""
    project = min(load_projects(session, current_user.admin.tenant_id), default="")
    return _render_form(session, {FIELD: current_user.operator.email, "project": project})


@blueprint.post("/questions/inboxes/new")
@permission_required(
    Permission.ANSWERERS_WRITE,
    sudo_label="Create question inbox",
    changes=Affects.SCOPES,
    max_bytes=MAX_FORM_BYTES,
)
def create(session: Session) -> Response:
    """Create the inbox."""
    form = request.form

    def create_inbox() -> bytes:
        return create_question_inbox(
            session,
            current_user.admin,
            name=form.get("name", "").strip(),
            description=form.get("description", "").strip() or None,
            project=form.get("project") or None,
            emails=parse_list(form.get(FIELD, "")),
        ).id

    try:
        agent_id = encode_id(Prefix.AGENT, create_once(session, create_inbox))
    except ValidationFailed as error:
        return _render_form(session, form, status=422, errors=field_errors(error))
    return redirect(url_for("console.questions.index", created=agent_id))


@blueprint.post("/inboxes/<agent_id>/answerers")
@permission_required(
    Permission.ANSWERERS_WRITE,
    sudo_label="Save people",
    changes=Affects.AGENTS,
    max_bytes=MAX_FORM_BYTES,
)
def update_answerers(session: Session, agent_id: str) -> Response:
    """Save the people who answer an inbox, unless someone else has changed them in the meantime."""
    admin = current_user.admin
    agent = lock_live_client(session, admin.tenant_id, PrincipalKind.AGENT, agent_id)
    current = tuple(list_answerers(session, agent))
    emails = parse_list(request.form[FIELD]) if FIELD in request.form else current
    changes = find_form_changes(request.form, {FIELD: emails}, {FIELD: current})
    if changes.conflicts:
        errors = conflict_errors(changes.conflicts, {FIELD: ", ".join(current) or "nobody"})
        return render_settings(session, agent_id, status=409, errors=errors)
    try:
        if changes.changed:
            set_answerers(session, admin, agent_id, emails)
    except ValidationFailed as error:
        return render_settings(session, agent_id, status=422, errors=field_errors(error))
    return redirect(url_for("console.agent_settings.show", agent_id=agent.public_id, saved="yes"))


def _render_form(
    session: Session,
    values: Mapping[str, str],
    *,
    status: int = 200,
    errors: Mapping[str, str] | None = None,
) -> Response:
    return render_page(
        "questions/inbox_new.html",
        session,
        typed=values,
        projects=load_slugs(session),
        max_name_length=MAX_NAME_LENGTH,
        max_description_length=MAX_DESCRIPTION_LENGTH,
        error=FormError(errors=errors, status=status),
    )
