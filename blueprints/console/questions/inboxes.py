"""The forms with which an admin creates a question inbox, and chooses the people who answer one."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, flash, redirect, url_for
from markupsafe import Markup
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.edit_form import EditForm, TextField, WordsField
from blueprints.console.common.filters import untrusted
from blueprints.console.common.lookups import load_slugs
from blueprints.console.common.sensitive_actions import SensitiveAction, Value
from blueprints.console.inboxes.agent_settings import MAX_FORM_BYTES, AnswerersForm, render_settings
from restante.accounts.agents import MAX_DESCRIPTION_LENGTH
from restante.accounts.clients import lock_live_client
from restante.accounts.names import MAX_NAME_LENGTH
from restante.accounts.projects import load_projects
from restante.ids import Prefix, encode_id
from restante.models.accounts import PrincipalKind
from restante.permissions.roles import Permission
from restante.questions.answerers import list_answerers, set_answerers
from restante.questions.inboxes import create_question_inbox

blueprint = Blueprint("question_inboxes", __name__)

_ANSWERED_BY = Value("answered_by", "Answered by")


class QuestionInboxForm(EditForm):
    """A new question inbox. Without a project, agents in all projects can ask."""

    name = TextField()
    description = TextField(optional=True)
    project = TextField(optional=True)
    answered_by = WordsField()


@blueprint.get("/questions/inboxes/new")
@permission_required(Permission.AGENTS_WRITE)
def new(session: Session) -> Response:
    """Show the form for a new question inbox, with the admin and the oldest project preselected."""
    projects = load_projects(session, current_user.admin.tenant_id)
    project = min(projects, key=lambda slug: projects[slug].id, default="")
    form = QuestionInboxForm(project=project, answered_by=[current_user.member.email])
    return _render_form(session, form)


@blueprint.post("/questions/inboxes/new")
@permission_required(
    Permission.ANSWERERS_WRITE,
    sudo=SensitiveAction(
        "Create question inbox",
        [
            Value("name", "Name"),
            Value("description", "Description"),
            Value("project", "Project", default="All projects"),
            _ANSWERED_BY,
        ],
    ),
    max_bytes=MAX_FORM_BYTES,
)
def create(session: Session) -> Response:
    """Create the inbox."""
    form = QuestionInboxForm()

    def create_inbox(answered_by: list[str], **values: Any) -> bytes:
        return create_question_inbox(session, current_user.admin, emails=answered_by, **values).id

    if (agent_id := form.create(create_inbox)) is None:
        return _render_form(session, form)
    url = url_for("console.inboxes.show", agent_id=encode_id(Prefix.AGENT, agent_id))
    link = Markup('<a href="{}">{}</a>').format(url, untrusted(form.name.data, 60))
    askers = f"Agents in the project {form.project.data}" if form.project.data else "Agents"
    flash(f"Question inbox created. {askers} can now send questions to the inbox " + link + ".")
    return redirect(url_for("console.questions.index"), 303)


@blueprint.post("/inboxes/<agent_id>/answerers")
@permission_required(
    Permission.ANSWERERS_WRITE,
    sudo=SensitiveAction("Change who answers questions", [_ANSWERED_BY]),
    max_bytes=MAX_FORM_BYTES,
)
def update_answerers(session: Session, agent_id: str) -> Response:
    """Save the people who answer an inbox, unless someone else has changed them in the meantime."""
    admin = current_user.admin
    agent = lock_live_client(session, admin.tenant_id, PrincipalKind.AGENT, agent_id)
    form = AnswerersForm(answered_by=list_answerers(session, agent))
    if not form.save(lambda edited: set_answerers(session, admin, agent_id, edited["answered_by"])):
        return render_settings(session, agent_id, people=form)
    flash("Settings saved.")
    return redirect(url_for("console.agent_settings.show", agent_id=agent.public_id), 303)


def _render_form(session: Session, form: QuestionInboxForm) -> Response:
    return render_form(
        "console/questions/inbox_new.html",
        form=form,
        projects=load_slugs(session),
        max_name_length=MAX_NAME_LENGTH,
        max_description_length=MAX_DESCRIPTION_LENGTH,
    )
