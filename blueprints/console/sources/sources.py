"""Sources, which turn webhooks into events: their health, set-up, settings and signing secret.

The settings forms have no field for the secret, so they can be saved during re-authentication. The
secret is generated with the source and shown once, unless the provider may issue its own.

The secret's page asks for re-authentication before the member pastes one. A submitted secret is
never saved in a draft or shown again.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response
from wtforms import ValidationError

from blueprints.console.common import current_user, edit_form, permission_required, render_form
from blueprints.console.common.forms import FormError, field_errors, paging
from blueprints.console.common.lookups import load_names, load_slugs
from blueprints.console.common.new_secrets import redirect_with_secret, take_secret
from blueprints.console.common.sensitive_actions import SensitiveAction, Value
from blueprints.console.sources.sample_request import build_test_request
from restante.accounts.names import find_agent_id_by_name
from restante.dismissals import ALERT_LIFETIME
from restante.errors import RecipientRefused, RestanteError, ValidationFailed
from restante.inbox.publishing.recipients import load_recipients
from restante.models.sources import REFUSALS, Scheme, Source
from restante.permissions.roles import Permission
from restante.sources import manage
from restante.sources.providers import PROVIDERS
from restante.sources.secrets import CHOSEN_SECRET_SCHEMES, generate_secret
from restante_server.extensions import app_state, db

blueprint = Blueprint("sources", __name__)

PAGE_SIZE = 50
MAX_FORM_BYTES = 64 * 1024
"""Leaves room for long lists of recipients and types, as the API does."""
_GENERATED_SECRET_SCHEMES = CHOSEN_SECRET_SCHEMES - {Scheme.STANDARD_WEBHOOKS, Scheme.HMAC}


class ListField(edit_form.LinesField):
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


class SourceForm(edit_form.EditForm):
    """A source's settings."""

    name = edit_form.TextField()
    project = edit_form.TextField()
    recipients = RecipientsField()
    types = ListField("Event types", optional=True)
    ordering_key_pointer = edit_form.EditField(
        "Ordering key", optional=True
    )  # Spaces are significant.
    include_own_messages = edit_form.CheckboxField()
    allow_loops = edit_form.CheckboxField()
    supersede_types = ListField("Superseding types")
    signature_header = edit_form.TextField("Signature header", optional=True)
    type_from = edit_form.TextField("Type field", optional=True)
    id_from = edit_form.TextField("Identifier field", optional=True)
    title_from = edit_form.TextField("Title field", optional=True)

    error_format = "The {label} {problem}"
    linked = frozenset({"project", "recipients", "types"})

    def describe_error(self, error: RestanteError) -> FormError:
        if isinstance(error, RecipientRefused):
            return FormError(errors={"recipients": manage.describe_refused_recipients(error)})
        return super().describe_error(error)


class NewSourceForm(SourceForm):
    """The settings of a new source, and its provider, which cannot be changed later."""

    scheme = edit_form.TextField()
    newest_push_only = edit_form.CheckboxField()

    def validate_scheme(self, field: edit_form.TextField) -> None:
        if field.data not in list(Scheme):
            raise ValidationError("Choose a provider")
        field.data = Scheme(field.data)


_SOURCE_VALUES = (
    Value("name", "Name"),
    Value("project", "Project"),
    Value("recipients", "Recipients"),
    Value("types", "Event types", default="All"),
    Value("ordering_key_pointer", "Ordering key"),
    Value("supersede_types", "Superseding types"),
    Value("signature_header", "Signature header"),
    Value("type_from", "Type field"),
    Value("id_from", "Identifier field"),
    Value("title_from", "Title field"),
    Value.checkbox("include_own_messages", "Include own messages"),
    Value.checkbox("allow_loops", "Allow loops"),
)
_NEW_SOURCE_VALUES = (
    Value("scheme", "Provider", {scheme: provider.label for scheme, provider in PROVIDERS.items()}),
    *_SOURCE_VALUES,
    Value.checkbox("newest_push_only", "Newest push only"),
)


@blueprint.get("/sources")
@permission_required(Permission.SOURCES_READ)
def index(session: Session) -> str:
    """List one page of sources with their health, sorted by name."""
    page = manage.list_sources(session, current_user.admin, **paging(PAGE_SIZE))
    return render_template("console/sources/sources.html", page=page, refusal_window=ALERT_LIFETIME)


@blueprint.get("/sources/new")
@permission_required(Permission.SOURCES_WRITE)
def new(session: Session) -> Response:
    """Show the form for a new source."""
    return _render_form(session, NewSourceForm())


@blueprint.post("/sources/new")
@permission_required(
    Permission.SOURCES_WRITE,
    sudo=SensitiveAction("Create source", _NEW_SOURCE_VALUES),
    max_bytes=MAX_FORM_BYTES,
)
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
        url = url_for(".edit_secret", source_id=source.public_id, new="secret")
        return redirect_with_secret(session, url, secret)
    return redirect(url_for(".show", source_id=source.public_id), 303)


@blueprint.get("/sources/<source_id>")
@permission_required(Permission.SOURCES_READ)
def show(session: Session, source_id: str) -> str:
    """Show a source's URL, set-up steps, delivery counts and settings."""
    source = manage.get_source(session, current_user.admin, source_id)
    agents = load_recipients(session, source.tenant_id, source.recipients, [source.project.slug])
    url = source.build_url(app_state().settings.public_url)
    return render_template(
        "console/sources/source.html",
        source=source,
        url=url,
        test_request=build_test_request(source, url),
        names=load_names(session, source.recipients),
        skipped_recipients=[
            public_id
            for public_id, raw_id in agents.resolve(source.recipients).items()
            if not agents.can_receive(raw_id, source.project.slug)
        ],
        refusals=REFUSALS,
        refusal_window=ALERT_LIFETIME,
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
    sudo=SensitiveAction("Save source", _SOURCE_VALUES),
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
def confirm_delete(session: Session, source_id: str) -> str:
    """Explain what deleting the source does, and ask for confirmation."""
    source = manage.get_source(session, current_user.admin, source_id)
    return render_template(
        "console/sources/source_delete.html", source=source, shown=_describe_use(source)
    )


def _show_use(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    return _describe_use(manage.get_source(session, current_user.admin, ids["source_id"]))


def _describe_use(source: Source) -> dict[str, str]:
    return {
        "Source": source.name,
        "Deliveries": "One or more" if source.last_delivery_at else "None",
    }


@blueprint.post("/sources/<source_id>/delete")
@permission_required(
    Permission.SOURCES_WRITE, sudo=SensitiveAction("Delete source"), shows=_show_use
)
def delete(session: Session, source_id: str) -> Response:
    """Delete the source. Its events are kept."""
    manage.delete_source(session, current_user.admin, source_id)
    return redirect(url_for(".index"), 303)


def _load_form(session: Session, source: Source) -> SourceForm:
    """Return the form for a source, with its recipients by name."""
    names = load_names(session, source.recipients)
    recipients = [names.get(id_, id_) for id_ in source.recipients]
    return SourceForm(source, project=source.project.slug, recipients=recipients)


def _render_form(session: Session, form: SourceForm, source: Source | None = None) -> Response:
    """Render the form that edits `source`, or that creates a source if it is None."""
    return render_form(
        "console/sources/source_form.html",
        source=source,
        form=form,
        schemes=list(Scheme),
        selected_scheme=request.values.get("scheme", type=Scheme) or Scheme.GITHUB,
        projects=load_slugs(session),
    )


@blueprint.get("/sources/<source_id>/secret")
@permission_required(Permission.SOURCES_WRITE)
def edit_secret(session: Session, source_id: str) -> ResponseReturnValue:
    """Show the form that sets or replaces the secret, or the secret that was just generated."""
    source = manage.get_source(session, current_user.admin, source_id)
    if (secret := take_secret(session)) is None:
        return _render_secret_form(source)
    return render_template(
        "console/sources/source_secret_shown.html",
        source=source,
        secret=secret,
        url=source.build_url(app_state().settings.public_url),
    )


@blueprint.post("/sources/<source_id>/secret")
@permission_required(
    Permission.SOURCES_WRITE, sudo=SensitiveAction("Set signing secret", confidential="a secret")
)
def update_secret(session: Session, source_id: str) -> Response:
    """Save the pasted secret. If there is none and the provider allows it, generate one."""
    source = manage.get_source(session, current_user.admin, source_id)
    secret = request.form.get("secret", "").strip()
    if not secret and source.scheme in CHOSEN_SECRET_SCHEMES:
        return _generate_secret(session, source)
    try:
        _save_secret(session, source, secret)
    except ValidationFailed as error:
        message = f"The secret {field_errors(error)['secret']}"
        return _render_secret_form(source, FormError(errors={"secret": message}))
    return redirect(url_for(".show", source_id=source_id), 303)


@blueprint.post("/sources/<source_id>/revoke-old-secrets")
@permission_required(Permission.SOURCES_WRITE, sudo=SensitiveAction("Revoke old secrets"))
def revoke_old_secrets(session: Session, source_id: str) -> Response:
    """Stop accepting the secrets that have been replaced."""
    manage.update_source(
        session, current_user.admin, app_state().source_secrets, source_id, revoke_old_secrets=True
    )
    return redirect(url_for(".show", source_id=source_id), 303)


def _generate_secret(session: Session, source: Source) -> Response:
    secret = generate_secret(source.scheme)
    _save_secret(session, source, secret)
    url = url_for(".edit_secret", source_id=source.public_id, new="secret")
    return redirect_with_secret(session, url, secret)


def _save_secret(session: Session, source: Source, secret: str) -> None:
    admin, secrets = current_user.admin, app_state().source_secrets
    revoke = request.form.get("revoke_old") == "yes"
    manage.update_source(
        session, admin, secrets, source.public_id, secret=secret, revoke_old_secrets=revoke
    )


def _render_secret_form(source: Source, error: FormError | None = None) -> Response:
    return render_form(
        "console/sources/source_secret.html",
        error=error,
        source=source,
        can_generate=source.scheme in CHOSEN_SECRET_SCHEMES,
    )
