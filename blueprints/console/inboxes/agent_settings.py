"""The tab on which an admin edits an agent's description, capabilities and limits."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from flask import Blueprint, Response, request, url_for

from blueprints.api.call import Affects
from blueprints.console.forms import (
    FormError,
    conflict_errors,
    field_errors,
    find_form_changes,
    fingerprints,
    submitted_fingerprints,
)
from blueprints.console.guard import permission_required
from blueprints.console.inboxes.agent import load_inbox, render_agent_page
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.agents import MAX_DESCRIPTION_LENGTH, change_agent
from restante.accounts.clients import Client, lock_live_client
from restante.context import context
from restante.errors import ValidationFailed
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.questions.answerers import list_answerers
from restante.storage.transaction import Session

blueprint = Blueprint("agent_settings", __name__)

MAX_FORM_BYTES = 64 * 1024


def parse_list(text: str) -> tuple[str, ...]:
    """Split text at commas and white space, and return the distinct items in sorted order."""
    return tuple(sorted(set(text.replace(",", " ").split())))


def _parse_description(text: str) -> str | None:
    return text.replace("\r\n", "\n").strip() or None


def _parse_limit(text: str) -> int | None:
    digits = text.replace(",", "").strip()
    if not digits:
        return None
    if not (digits.isascii() and digits.isdigit() and len(digits) < 20 and int(digits)):
        raise ValueError("Enter a whole number of at least 1, or leave this empty")
    return int(digits)


PARSERS: Mapping[str, Callable[[str], Any]] = {
    "description": _parse_description,
    "capabilities": parse_list,
    "max_in_flight": _parse_limit,
    "max_pending": _parse_limit,
    "max_claims_per_hour": _parse_limit,
}
"""The parser of each field. A field has the name of the `Client` attribute that it edits."""


@blueprint.get("/inboxes/<agent_id>/settings")
@permission_required(Permission.AGENTS_READ)
def show(session: Session, agent_id: str) -> Response:
    """Show the agent's settings. Only admins can edit them."""
    return render_settings(session, agent_id)


@blueprint.post("/inboxes/<agent_id>/settings")
@permission_required(Permission.AGENTS_WRITE, changes=Affects.AGENTS, max_bytes=MAX_FORM_BYTES)
def update(session: Session, agent_id: str) -> Response:
    """Save the edited settings, unless someone else has changed one of them in the meantime."""
    admin = current_user.admin
    agent = lock_live_client(session, admin.tenant_id, PrincipalKind.AGENT, agent_id)
    submitted, errors = {}, {}
    for name in PARSERS.keys() & request.form.keys():
        try:
            submitted[name] = PARSERS[name](request.form[name])
        except ValueError as error:
            errors[name] = str(error)
    if errors:
        return render_settings(session, agent_id, status=422, errors=errors)
    changes = find_form_changes(request.form, submitted, _read_settings(agent))
    if changes.conflicts:
        current = {name: text or "not set" for name, text in _format_settings(agent).items()}
        errors = conflict_errors(changes.conflicts, current)
        return render_settings(session, agent_id, status=409, errors=errors, edited=changes.changed)
    try:
        if changes.changed:
            change_agent(session, admin, agent_id, changes.changed)
    except ValidationFailed as error:
        errors = {name: f"This value {problem}" for name, problem in field_errors(error).items()}
        return render_settings(session, agent_id, status=422, errors=errors)
    return redirect(url_for(".show", agent_id=agent.public_id, saved="yes"))


def _format_settings(agent: Client) -> dict[str, str]:
    """Return the text of each field for the stored settings."""
    values = {name: getattr(agent, name) for name in PARSERS}
    return {
        name: ", ".join(value) if isinstance(value, tuple) else str(value or "")
        for name, value in values.items()
    }


def _read_settings(agent: Client) -> dict[str, Any]:
    """Return the stored settings as an unedited form submits them."""
    return {name: PARSERS[name](text) for name, text in _format_settings(agent).items()}


def render_settings(
    session: Session,
    agent_id: str,
    *,
    status: int = 200,
    errors: Mapping[str, str] | None = None,
    edited: Mapping[str, Any] | None = None,
) -> Response:
    """Render the tab.

    After a conflict, the form keeps only the `edited` fields and has new fingerprints. Sending it
    again then overwrites nothing that the operator did not edit.
    """
    inbox = load_inbox(session, agent_id)
    typed = {name: request.form[name] for name in edited or PARSERS if name in request.form}
    answerers = list_answerers(session, inbox.agent)
    submitted = submitted_fingerprints(request.form) if status == 422 else {}

    def pick_fingerprints(stored: Mapping[str, Any]) -> dict[str, str]:
        return {name: submitted.get(name, text) for name, text in fingerprints(stored).items()}

    return render_agent_page(
        "inboxes/agent_settings.html",
        session,
        inbox,
        tab="settings",
        values=_format_settings(inbox.agent) | typed,
        fingerprints=pick_fingerprints(_read_settings(inbox.agent)),
        answerers_text=request.form.get("answered_by", "\n".join(answerers)),
        answerers_fingerprint=pick_fingerprints({"answered_by": answerers}),
        limits=context(session).limits,
        max_description_length=MAX_DESCRIPTION_LENGTH,
        error=FormError(errors=errors, status=status),
        saved="saved" in request.args,
    )
