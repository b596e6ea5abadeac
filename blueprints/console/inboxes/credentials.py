"""An agent's client secrets, public keys and logins."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from flask import Blueprint, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, forms, permission_required
from blueprints.console.common.new_secrets import redirect_with_secret, take_secret
from blueprints.console.common.sensitive_actions import SensitiveAction, name_targets
from blueprints.console.inboxes.agent import load_inbox, render_agent_page, show_access
from blueprints.console.onboarding.snippets import format_environment
from restante.auth import credentials
from restante.errors import TooManyKeys, ValidationFailed
from restante.models.accounts import PrincipalKind
from restante.permissions.roles import Permission
from restante_server.extensions import app_state

blueprint = Blueprint("credentials", __name__)

PAGE_SIZE = 25
MAX_JWK_LENGTH = 8_000
AGENT = PrincipalKind.AGENT
INVALID_JWK = (
    "The key is not a JSON object. Enter a public JWK, such as "
    '{"kty": "OKP", "crv": "Ed25519", "x": "…"}.'
)


@blueprint.get("/inboxes/<agent_id>/credentials")
@permission_required(Permission.AGENTS_READ)
def index(session: Session, agent_id: str) -> Response:
    """List the agent's valid credentials."""
    return _render_list(session, agent_id, secret=take_secret(session))


@blueprint.post("/inboxes/<agent_id>/credentials/secret")
@permission_required(
    Permission.CREDENTIALS_WRITE, sudo=SensitiveAction("Create client secret"), shows=show_access
)
def create_secret(session: Session, agent_id: str) -> Response:
    """Create a client secret, and show it once."""
    try:
        credential, secret = credentials.add_secret(session, current_user.admin, AGENT, agent_id)
    except TooManyKeys as exc:
        return _render_list(session, agent_id, forms.FormError(exc.detail, status=409))
    url = url_for(".index", agent_id=agent_id, created=credential.public_id, new="secret")
    return redirect_with_secret(session, url, secret)


@blueprint.post("/inboxes/<agent_id>/credentials/key")
@permission_required(
    Permission.CREDENTIALS_WRITE,
    sudo=SensitiveAction("Register public key", confidential="a private key"),
)
def create_key(session: Session, agent_id: str) -> Response:
    """Register a public key, given as a JWK."""
    load_inbox(session, agent_id)
    jwk = _parse_json_object(request.form.get("public_jwk", "")[:MAX_JWK_LENGTH])
    if jwk is None:
        return _render_list(session, agent_id, forms.FormError(INVALID_JWK))
    try:
        credential = credentials.add_key(
            session, current_user.admin, AGENT, agent_id, public_jwk=jwk
        )
    except ValidationFailed as exc:
        error = f"The key {forms.field_errors(exc)['public_jwk'].removesuffix('.')}."
        return _render_list(session, agent_id, forms.FormError(error))
    except TooManyKeys as exc:
        return _render_list(session, agent_id, forms.FormError(exc.detail, status=409))
    return redirect(url_for(".index", agent_id=agent_id, created=credential.public_id), 303)


def _name_login(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    admin = current_user.admin
    login = credentials.read_credential(
        session, admin, AGENT, ids["agent_id"], ids["credential_id"]
    )
    return name_targets(session, ids) | {"Login": login.label}


@blueprint.post("/inboxes/<agent_id>/credentials/<credential_id>/extend")
@permission_required(
    Permission.CREDENTIALS_WRITE, sudo=SensitiveAction("Extend login", targets=_name_login)
)
def extend(session: Session, agent_id: str, credential_id: str) -> Response:
    """Make a login last for 90 days from now."""
    if not credentials.extend_login(session, current_user.admin, agent_id, credential_id):
        error = "Only a login that has not ended can be extended. Log in again on the device."
        return _render_list(session, agent_id, forms.FormError(error, status=409))
    return redirect(url_for(".index", agent_id=agent_id, created=credential_id), 303)


@blueprint.post("/inboxes/<agent_id>/credentials/<credential_id>/revoke")
@permission_required(Permission.CREDENTIALS_REVOKE)
def revoke(session: Session, agent_id: str, credential_id: str) -> Response:
    """Revoke a credential with its tokens, signing keys and login, at once on all nodes."""
    credentials.revoke_credential(session, current_user.admin, AGENT, agent_id, credential_id)
    if "dismiss" in request.form:
        return redirect(url_for("console.overview.index"), 303)
    return redirect(url_for(".index", agent_id=agent_id), 303)


def _parse_json_object(text: str) -> dict[str, Any] | None:
    """Parse a JSON object, or return None. Never echo the input, which might be a private key."""
    try:
        value = json.loads(text)
    except (ValueError, RecursionError):
        return None
    return value if isinstance(value, dict) else None


def _render_list(
    session: Session,
    agent_id: str,
    error: forms.FormError | None = None,
    *,
    secret: str | None = None,
) -> Response:
    inbox = load_inbox(session, agent_id)
    page = credentials.list_credentials(
        session, current_user.admin, AGENT, agent_id, **forms.paging(PAGE_SIZE)
    )
    return render_agent_page(
        session,
        inbox,
        "credentials",
        error=error,
        credentials=page.items,
        page_token=page.next_token,
        max_secrets=credentials.MAX_SECRETS,
        secret=secret,
        environment=format_environment(app_state().settings.public_url, agent_id, secret),
        created_id=request.args.get("created"),
    )
