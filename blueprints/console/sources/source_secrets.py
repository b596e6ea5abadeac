"""Set, generate and revoke a source's signing secret.

The form's page asks for re-authentication before the member pastes a secret. A submitted secret
is never saved in a draft or shown again. A generated secret is shown once.
"""

from __future__ import annotations

from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common.forms import FormError, field_errors, submit_once
from blueprints.console.common.guard import permission_required
from blueprints.console.common.new_secrets import (
    redirect_with_secret,
    take_secret,
)
from blueprints.console.common.responses import render_form
from blueprints.console.common.user import current_user
from restante.errors import ValidationFailed
from restante.models.sources import Source
from restante.permissions.roles import Permission
from restante.sources.manage import get_source, update_source
from restante.sources.secrets import CHOSEN_SECRET_SCHEMES, generate_secret
from restante_server.extensions import app_state

blueprint = Blueprint("source_secrets", __name__)


@blueprint.get("/sources/<source_id>/secret")
@permission_required(Permission.SOURCES_WRITE)
def edit(session: Session, source_id: str) -> ResponseReturnValue:
    """Show the form that sets or replaces the secret, or the secret that was just generated."""
    source = get_source(session, current_user.admin, source_id)
    if (secret := take_secret(session)) is None:
        return _render_form(source)
    return render_template(
        "console/sources/source_secret_shown.html",
        source=source,
        secret=secret,
        url=source.build_url(app_state().settings.public_url),
    )


@blueprint.post("/sources/<source_id>/secret")
@permission_required(Permission.SOURCES_WRITE, sudo_label="Save secret")
def update(session: Session, source_id: str) -> Response:
    """Save the pasted secret. If there is none and the provider allows it, generate one."""
    source = get_source(session, current_user.admin, source_id)
    secret = request.form.get("secret", "").strip()
    if not secret and source.scheme in CHOSEN_SECRET_SCHEMES:
        return _generate(session, source)
    try:
        _save_secret(session, source, secret)
    except ValidationFailed as error:
        message = f"The secret {field_errors(error)['secret']}"
        return _render_form(source, FormError(errors={"secret": message}))
    return redirect(url_for("console.sources.show", source_id=source_id), 303)


@blueprint.post("/sources/<source_id>/revoke-old-secrets")
@permission_required(Permission.SOURCES_WRITE, sudo_label="Revoke old secret")
def revoke_old(session: Session, source_id: str) -> Response:
    """Stop accepting the secrets that have been replaced."""
    update_source(
        session, current_user.admin, app_state().source_secrets, source_id, revoke_old_secrets=True
    )
    return redirect(url_for("console.sources.show", source_id=source_id), 303)


@submit_once
def _generate(session: Session, source: Source) -> Response:
    secret = generate_secret(source.scheme)
    _save_secret(session, source, secret)
    url = url_for(".edit", source_id=source.public_id, new="secret")
    return redirect_with_secret(session, url, secret)


def _save_secret(session: Session, source: Source, secret: str) -> None:
    update_source(
        session,
        current_user.admin,
        app_state().source_secrets,
        source.public_id,
        secret=secret,
        revoke_old_secrets=request.form.get("revoke_old") == "yes",
    )


def _render_form(source: Source, error: FormError | None = None) -> Response:
    return render_form(
        "console/sources/source_secret.html",
        error=error,
        source=source,
        can_generate=source.scheme in CHOSEN_SECRET_SCHEMES,
    )
