"""Sources, which turn inbound webhooks into events: their health, set-up and settings.

These forms have no field for the secret, so they can be saved during re-authentication. The secret
is a step of its own (`source_secrets`), because each provider issues it at a different time.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flask import Response, request, url_for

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
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.lookups import load_slugs
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.names import display_names, find_agent_id_by_name
from restante.errors import RecipientRefused, ValidationFailed
from restante.inbox.publishing.recipients import load_recipients
from restante.permissions.roles import Permission
from restante.reporting.sources import REFUSAL_WINDOW
from restante.sources.counts import REFUSALS
from restante.sources.manage import (
    MAX_RECIPIENTS,
    Source,
    create_source,
    delete_source,
    describe_refused_recipients,
    get_source,
    list_sources,
    update_source,
)
from restante.sources.schemes import Scheme
from restante.storage.transaction import Session
from restante_server.extensions import app_state

blueprint = SectionBlueprint("sources", __name__, section="sources")

PAGE_SIZE = 50
MAX_FORM_BYTES = 64 * 1024
"""Leaves room for long lists of recipients and types, as the API does."""


@blueprint.get("/sources")
@permission_required(Permission.SOURCES_READ)
def index(session: Session) -> Response:
    """List one page of sources with their health, sorted by name."""
    sources, token = list_sources(
        session, current_user.admin, limit=PAGE_SIZE, token=request.args.get("page")
    )
    return render_page(
        "publishing/sources.html",
        session,
        sources=sources,
        page_token=token,
        refusal_window=REFUSAL_WINDOW,
    )


@blueprint.get("/sources/new")
@permission_required(Permission.SOURCES_WRITE)
def new(session: Session) -> Response:
    """Show the form for a new source."""
    return _render_form(session, None, {})


@blueprint.post("/sources/new")
@permission_required(
    Permission.SOURCES_WRITE,
    sudo_label="Create source",
    changes=Affects.SOURCES,
    max_bytes=MAX_FORM_BYTES,
)
def create(session: Session) -> Response:
    """Create a source without a secret, and redirect to its set-up steps."""
    settings = _parse_form(session)
    try:
        if (scheme := request.form.get("scheme", type=Scheme)) is None:
            return _render_form(session, None, settings, errors={"scheme": "Choose a provider"})
        source = create_source(
            session,
            current_user.admin,
            app_state().source_secrets,
            scheme=scheme,
            secret=None,
            **settings,
        )
    except (ValidationFailed, RecipientRefused) as error:
        return _render_form(session, None, settings, errors=_describe_errors(error))
    return redirect(url_for(".show", source_id=source.public_id))


@blueprint.get("/sources/<source_id>")
@permission_required(Permission.SOURCES_READ)
def show(session: Session, source_id: str) -> Response:
    """Show a source's URL, set-up steps, delivery counts and settings."""
    source = get_source(session, current_user.admin, source_id)
    agents = load_recipients(session, source.tenant_id, source.recipients, [source.project])
    return render_page(
        "publishing/source.html",
        session,
        source=source,
        url=source.build_url(app_state().settings.public_url),
        names=display_names(session, source.tenant_id, source.recipients),
        skipped_recipients=[
            public_id
            for public_id, raw_id in agents.resolve(source.recipients).items()
            if not agents.can_receive(raw_id, source.project)
        ],
        refusals=REFUSALS,
        refusal_window=REFUSAL_WINDOW,
        payload_limit=app_state().settings.payload_limit_bytes,
    )


@blueprint.get("/sources/<source_id>/edit")
@permission_required(Permission.SOURCES_WRITE)
def edit(session: Session, source_id: str) -> Response:
    """Show the form for a source's settings."""
    source = get_source(session, current_user.admin, source_id)
    current = _load_settings(session, source)
    return _render_form(session, source, current, hashes=fingerprints(current))


@blueprint.post("/sources/<source_id>/edit")
@permission_required(
    Permission.SOURCES_WRITE,
    sudo_label="Save source",
    changes=Affects.SOURCES,
    max_bytes=MAX_FORM_BYTES,
)
def update(session: Session, source_id: str) -> Response:
    """Save the edited settings, unless someone else has changed one of them in the meantime."""
    admin, submitted = current_user.admin, _parse_form(session)
    source = get_source(session, admin, source_id, locked=True)
    current = _load_settings(session, source)
    changes = find_form_changes(request.form, submitted, current)
    if changes.conflicts:
        texts = {name: _format_setting(value, ", ") or "empty" for name, value in current.items()}
        return _render_form(
            session,
            source,
            {**current, **changes.changed},
            errors=conflict_errors(changes.conflicts, texts),
            hashes=fingerprints(current),
            error_status=409,
        )
    try:
        update_source(session, admin, app_state().source_secrets, source_id, **changes.changed)
    except (ValidationFailed, RecipientRefused) as error:
        hashes = submitted_fingerprints(request.form)
        return _render_form(
            session, source, submitted, errors=_describe_errors(error), hashes=hashes
        )
    return redirect(url_for(".show", source_id=source_id))


@blueprint.get("/sources/<source_id>/delete")
@permission_required(Permission.SOURCES_WRITE)
def confirm_delete(session: Session, source_id: str) -> Response:
    """Explain what deleting the source does, and ask for confirmation."""
    source = get_source(session, current_user.admin, source_id)
    return render_page("publishing/source_delete.html", session, source=source)


@blueprint.post("/sources/<source_id>/delete")
@permission_required(Permission.SOURCES_WRITE, sudo_label="Delete source", changes=Affects.SOURCES)
def delete(session: Session, source_id: str) -> Response:
    """Delete the source. Its events are kept."""
    delete_source(session, current_user.admin, source_id)
    return redirect(url_for(".index"))


def _parse_form(session: Session) -> dict[str, Any]:
    """Return the submitted settings, in the form that the engine and `_load_settings` use."""
    form = request.form
    return {
        "name": form.get("name", "").strip(),
        "project": form.get("project", ""),
        "recipients": _parse_recipients(session, form.get("recipients", "")),
        "types": _split_list(form.get("types", "")) or None,
        "ordering_key_pointer": form.get("ordering_key_pointer") or None,
    }


def _parse_recipients(session: Session, text: str) -> list[str]:
    """Split the text like `_split_list`, but keep a line that is an agent's name with a comma."""
    lines = [line.strip() for line in text.splitlines()]
    unclear = [line for line in lines if "," in line and line.isprintable()][:MAX_RECIPIENTS]
    tenant_id = current_user.admin.tenant_id
    names = {line for line in unclear if find_agent_id_by_name(session, tenant_id, line)}
    return [item for line in lines for item in ([line] if line in names else _split_list(line))]


def _split_list(text: str) -> list[str]:
    """Split the text at line breaks and commas."""
    return [stripped for item in text.replace(",", "\n").splitlines() if (stripped := item.strip())]


def _load_settings(session: Session, source: Source) -> dict[str, Any]:
    """Return a source's editable settings, with its recipients by name."""
    names = display_names(session, source.tenant_id, source.recipients)
    return {
        "name": source.name,
        "project": source.project,
        "recipients": [names.get(agent_id, agent_id) for agent_id in source.recipients],
        "types": source.types and list(source.types),
        "ordering_key_pointer": source.ordering_key_pointer,
    }


def _format_setting(value: str | list[str] | None, separator: str) -> str:
    return separator.join(value) if isinstance(value, list) else value or ""


def _describe_errors(error: ValidationFailed | RecipientRefused) -> dict[str, str]:
    if isinstance(error, RecipientRefused):
        return {"recipients": describe_refused_recipients(error)}
    subjects = {"ordering_key_pointer": "The ordering key", "types": "The event types"}
    return {
        name: f"{subjects.get(name, f'The {name}')} {message}"
        for name, message in field_errors(error).items()
    }


def _render_form(
    session: Session,
    source: Source | None,
    settings: Mapping[str, Any],
    *,
    errors: Mapping[str, str] | None = None,
    hashes: Mapping[str, str] | None = None,
    error_status: int = 422,
) -> Response:
    """Render the form that edits `source`, or that creates a source if it is None."""
    return render_page(
        "publishing/source_form.html",
        session,
        source=source,
        fields={name: _format_setting(value, "\n") for name, value in settings.items()},
        schemes=list(Scheme),
        selected_scheme=request.values.get("scheme", type=Scheme) or Scheme.GITHUB,
        projects=load_slugs(session),
        error=FormError(errors=errors, status=error_status) if errors else None,
        fingerprints=hashes or {},
    )
