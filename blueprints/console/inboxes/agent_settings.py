"""The tab on which an admin edits an agent's description, capabilities and limits."""

from __future__ import annotations

from functools import partial

from flask import Blueprint, flash, redirect, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, permission_required
from blueprints.console.common.edit_form import EditForm, TextField, WholeNumberField, WordsField
from blueprints.console.common.forms import parse_count
from blueprints.console.common.saved_forms import resume_with
from blueprints.console.inboxes.agent import load_inbox, render_agent_page
from restante.accounts.agents import (
    MAX_DESCRIPTION_LENGTH,
    MAX_WAIT_SECONDS,
    MIN_WAIT_SECONDS,
    change_agent,
)
from restante.accounts.clients import lock_live_client
from restante.context import context
from restante.models.accounts import PrincipalKind
from restante.permissions.roles import Permission
from restante.questions.answerers import list_answerers

blueprint = Blueprint("agent_settings", __name__)

MAX_FORM_BYTES = 64 * 1024


class CapabilitiesField(WordsField):
    """A list of words on one line."""

    separator = ", "


class LimitField(WholeNumberField):
    """A limit of at least 1."""

    def parse(self, text: str) -> int:
        if limit := parse_count(text, self.max_digits):
            return limit
        raise ValueError("Enter a whole number of at least 1, or leave this empty")


class WaitField(WholeNumberField):
    """The longest acceptable wait, in seconds."""

    def parse(self, text: str) -> int:
        if (
            MIN_WAIT_SECONDS
            <= (seconds := parse_count(text, self.max_digits) or 0)
            <= MAX_WAIT_SECONDS
        ):
            return seconds
        raise ValueError(
            f"Enter a number of seconds from {MIN_WAIT_SECONDS} (five minutes) to {MAX_WAIT_SECONDS} "
            "(30 days), or leave this empty"
        )


class AgentForm(EditForm):
    """An agent's profile and limits."""

    description = TextField(optional=True)
    capabilities = CapabilitiesField()
    max_in_flight = WholeNumberField(optional=True)
    max_pending = WholeNumberField(optional=True)
    max_claims_per_hour = LimitField(optional=True)
    max_wait_seconds = WaitField(optional=True)

    error_format = "This value {problem}"
    empty_label = "not set"


class AnswerersForm(EditForm):
    """The email addresses of the people who answer an inbox."""

    answered_by = WordsField()

    empty_label = "nobody"


def render_settings(
    session: Session,
    agent_id: str,
    *,
    form: AgentForm | None = None,
    people: AnswerersForm | None = None,
) -> Response:
    """Render the tab with its two forms. A form that is not given shows the stored values."""
    inbox = load_inbox(session, agent_id)
    form = form or AgentForm(inbox.agent)
    people = people or AnswerersForm(answered_by=list_answerers(session, inbox.agent))
    return render_agent_page(
        session,
        inbox,
        "settings",
        form=form,
        people=people,
        error=form.error or people.error,
        limits=context(session).limits,
        max_description_length=MAX_DESCRIPTION_LENGTH,
    )


@blueprint.get("/inboxes/<agent_id>/settings")
@permission_required(Permission.AGENTS_READ)
def show(session: Session, agent_id: str) -> Response:
    """Show the agent's settings. Only admins can edit them."""
    return render_settings(session, agent_id)


@blueprint.post("/inboxes/<agent_id>/settings")
@permission_required(
    Permission.AGENTS_WRITE, resume=resume_with(render_settings), max_bytes=MAX_FORM_BYTES
)
def update(session: Session, agent_id: str) -> Response:
    """Save the edited settings, unless someone else has changed one of them in the meantime."""
    agent = lock_live_client(session, current_user.admin.tenant_id, PrincipalKind.AGENT, agent_id)
    form = AgentForm(agent)
    if form.save(partial(change_agent, session, current_user.admin, agent_id)):
        flash("Settings saved.")
        return redirect(url_for(".show", agent_id=agent.public_id), 303)
    return render_settings(session, agent_id, form=form)
