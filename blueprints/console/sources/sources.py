"""Sources, which turn webhooks into events: their health, set-up and settings.

These forms have no field for the secret, so they can be saved during re-authentication. The secret
is generated with the source, unless the provider may issue its own (see `source_secrets`).
"""

from __future__ import annotations

from typing import Any

from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response
from wtforms import ValidationError

from blueprints.console.common.edit_form import (
    CheckboxField,
    EditField,
    EditForm,
    LinesField,
    TextField,
)
from blueprints.console.common.forms import FormError, submit_once
from blueprints.console.common.guard import permission_required
from blueprints.console.common.lookups import load_names, load_slugs
from blueprints.console.common.new_secrets import redirect_with_secret
from blueprints.console.common.responses import render_form
from blueprints.console.common.user import current_user
from restante.accounts.names import find_agent_id_by_name
from restante.errors import RecipientRefused, RestanteError
from restante.inbox.publishing.recipients import load_recipients
from restante.models.sources import REFUSALS, Scheme, Source
from restante.permissions.roles import Permission
from restante.sources import manage
from restante.sources.counts import REFUSAL_WINDOW
from restante.sources.providers import PROVIDERS
from restante.sources.secrets import CHOSEN_SECRET_SCHEMES, generate_secret
from restante_server.extensions import app_state, db

blueprint = Blueprint("sources", __name__)

PAGE_SIZE = 50
MAX_FORM_BYTES = 64 * 1024
"""Leaves room for long lists of recipients and types, as the API does."""
_GENERATED_SECRET_SCHEMES = CHOSEN_SECRET_SCHEMES - {Scheme.STANDARD_WEBHOOKS, Scheme.HMAC}


class ListField(LinesField):
    """A list that keeps its order, separated by commas or line breaks."""

    def parse(self, text: str) -> Any:
        items = [item for line in text.replace(",", "\n").splitlines() if (item := line.strip())]
        return None if self.optional and not items else items


class RecipientsField(ListField):
    """A list of agents. A line that is an agent's name is not split at its commas."""

    def parse(self, text: str) -> list[str]:
        lines = [line.strip() for line in text.splitlines()]
        unclear = [line for line in lines if "," in line and line.isprintable()][
            : manage.MAX_RECIPIENTS
        ]
        tenant_id, split = current_user.admin.tenant_id, super().parse
        names = {line for line in unclear if find_agent_id_by_name(db.session(), tenant_id, line)}
        return [item for line in lines for item in ([line] if line in names else split(line))]


class SourceForm(EditForm):
    """A source's settings. The form is saved in drafts, so it must not have a field for a secret."""

    name = TextField()
    project = TextField()
    recipients = RecipientsField()
    types = ListField("Event types", optional=True)
    ordering_key_pointer = EditField("Ordering key", optional=True)  # Spaces are significant.
    include_own_messages = CheckboxField()
    allow_loops = CheckboxField()
    supersede_types = ListField("Superseding types")
    signature_header = TextField("Signature header", optional=True)
    type_from = TextField("Type field", optional=True)
    id_from = TextField("Identifier field", optional=True)
    title_from = TextField("Title field", optional=True)

    error_format = "The {label} {problem}"

    def describe_error(self, error: RestanteError) -> FormError:
        if isinstance(error, RecipientRefused):
            return FormError(errors={"recipients": manage.describe_refused_recipients(error)})
        return super().describe_error(error)


class NewSourceForm(SourceForm):
    """The settings of a new source, and its provider, which cannot be changed later."""

    scheme = TextField()
    newest_push_only = CheckboxField()

    def validate_scheme(self, field: TextField) -> None:
        if field.data not in list(Scheme):
            raise ValidationError("Choose a provider")
        field.data = Scheme(field.data)


@blueprint.get("/sources")
@permission_required(Permission.SOURCES_READ)
def index(session: Session) -> ResponseReturnValue:
    """List one page of sources with their health, sorted by name."""
    sources, token = manage.list_sources(
        session, current_user.admin, limit=PAGE_SIZE, token=request.args.get("page")
    )
    return render_template(
        "console/sources/sources.html",
        sources=sources,
        page_token=token,
        refusal_window=REFUSAL_WINDOW,
    )


@blueprint.get("/sources/new")
@permission_required(Permission.SOURCES_WRITE)
def new(session: Session) -> Response:
    """Show the form for a new source."""
    return _render_form(session, NewSourceForm())


@blueprint.post("/sources/new")
@permission_required(
    Permission.SOURCES_WRITE,
    sudo_label="Create source",
    draft_form=NewSourceForm,
    max_bytes=MAX_FORM_BYTES,
)
@submit_once
def create(session: Session) -> Response:
    """Create a source, and redirect to its generated secret or to its setup steps."""
    form, secrets = NewSourceForm(), app_state().source_secrets
    scheme = form.scheme.data
    secret = generate_secret(Scheme(scheme)) if scheme in _GENERATED_SECRET_SCHEMES else None

    def add(*, newest_push_only: bool, **fields: Any) -> Source:
        if newest_push_only:
            fields["supersede_types"] += PROVIDERS[fields["scheme"]].push_types
        fields["supersede_types"] += PROVIDERS[fields["scheme"]].firing_types
        return manage.create_source(session, current_user.admin, secrets, secret=secret, **fields)

    if (source := form.create(add)) is None:
        return _render_form(session, form)
    if secret is not None:
        url = url_for("console.source_secrets.edit", source_id=source.public_id, new="secret")
        return redirect_with_secret(session, url, secret)
    return redirect(url_for(".show", source_id=source.public_id), 303)


@blueprint.get("/sources/<source_id>")
@permission_required(Permission.SOURCES_READ)
def show(session: Session, source_id: str) -> ResponseReturnValue:
    """Show a source's URL, set-up steps, delivery counts and settings."""
    source = manage.get_source(session, current_user.admin, source_id)
    agents = load_recipients(session, source.tenant_id, source.recipients, [source.project.slug])
    return render_template(
        "console/sources/source.html",
        source=source,
        url=source.build_url(app_state().settings.public_url),
        names=load_names(session, source.recipients),
        skipped_recipients=[
            public_id
            for public_id, raw_id in agents.resolve(source.recipients).items()
            if not agents.can_receive(raw_id, source.project.slug)
        ],
        refusals=REFUSALS,
        refusal_window=REFUSAL_WINDOW,
    )


@blueprint.get("/sources/<source_id>/edit")
@permission_required(Permission.SOURCES_WRITE)
def edit(session: Session, source_id: str) -> Response:
    """Show the form for a source's settings."""
    source = manage.get_source(session, current_user.admin, source_id)
    return _render_form(session, _load_form(session, source), source)


@blueprint.post("/sources/<source_id>/edit")
@permission_required(
    Permission.SOURCES_WRITE,
    sudo_label="Save source",
    draft_form=SourceForm,
    max_bytes=MAX_FORM_BYTES,
)
def update(session: Session, source_id: str) -> Response:
    """Save the edited settings, unless someone else has changed one of them in the meantime."""
    admin, secrets = current_user.admin, app_state().source_secrets
    source = manage.get_source(session, admin, source_id, locked=True)
    form = _load_form(session, source)
    if form.save(
        lambda changes: manage.update_source(session, admin, secrets, source_id, **changes)
    ):
        return redirect(url_for(".show", source_id=source_id), 303)
    return _render_form(session, form, source)


@blueprint.get("/sources/<source_id>/delete")
@permission_required(Permission.SOURCES_WRITE)
def confirm_delete(session: Session, source_id: str) -> ResponseReturnValue:
    """Explain what deleting the source does, and ask for confirmation."""
    source = manage.get_source(session, current_user.admin, source_id)
    return render_template("console/sources/source_delete.html", source=source)


@blueprint.post("/sources/<source_id>/delete")
@permission_required(Permission.SOURCES_WRITE, sudo_label="Delete source")
@submit_once
def delete(session: Session, source_id: str) -> Response:
    """Delete the source. Its events are kept."""
    manage.delete_source(session, current_user.admin, source_id)
    return redirect(url_for(".index"), 303)


def _load_form(session: Session, source: Source) -> SourceForm:
    """Return the form for a source, with its recipients by name."""
    names = load_names(session, source.recipients)
    return SourceForm(
        source,
        project=source.project.slug,
        recipients=[names.get(id_, id_) for id_ in source.recipients],
    )


def _render_form(session: Session, form: SourceForm, source: Source | None = None) -> Response:
    """Render the form that edits `source`, or that creates a source if it is None."""
    return render_form(
        "console/sources/source_form.html",
        source=source,
        form=form,
        error=form.error,
        schemes=list(Scheme),
        selected_scheme=request.values.get("scheme", type=Scheme) or Scheme.GITHUB,
        projects=load_slugs(session),
    )
