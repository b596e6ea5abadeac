"""Issue and redeem the authorization codes of browser logins (RFC 6749, section 4.1).

A code is stored as a hash, works once, and is bound to its client, redirect URI, PKCE challenge and
audience. Redeeming it starts a family of refresh tokens, as a device login does.

A rejected request changes nothing but the audit log. In particular, reusing a code does not revoke
the login, although section 4.1.2 recommends that. PKCE already makes a leaked code useless, and a
client that retries must not lose its login.
"""

from __future__ import annotations

from datetime import timedelta

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.auth.denials import record_token_denial
from restante.auth.oauth.consent import Approval
from restante.auth.oauth.device_flow import NO_SCOPES_LEFT, load_remaining_scopes, sanitize_text
from restante.auth.oauth.login_clients import find_document_host
from restante.auth.oauth.redirect_uris import parse_redirect_uri
from restante.auth.oauth.refresh_tokens import LoginGrant, create_family
from restante.ids import Prefix, encode_id
from restante.models.auth import AuthorizationCode, Login
from restante.storage.clock import database_now
from restante.tokens import hash_secret, new_secret

LIFETIME = timedelta(minutes=5)
"""A code lasts long enough for a person to paste it into a terminal on another machine."""
_PREFIX = "rstc_"


def generate_code() -> str:
    """Return a new authorization code."""
    return new_secret(_PREFIX)


def save_code(session: Session, code: str, approval: Approval, *, code_challenge: str) -> None:
    """Store the code of an approved login. `code_challenge` is an S256 challenge (RFC 7636)."""
    client, audience = approval.request.client, approval.request.audience
    source = find_document_host(client.client_id) or client.client_id
    session.add(
        AuthorizationCode(
            code_hash=hash_secret(code),
            client=client.client_id,
            # The name comes last, so that a long one cannot push the verified part out.
            description=sanitize_text(f"{audience.name} client {source}: {client.name}", 190),
            redirect_uri=approval.request.redirect_uri,
            code_challenge=code_challenge,
            audience=audience,
            tenant_id=approval.tenant_id,
            principal_id=approval.principal_id,
            granted_scopes=" ".join(approval.scopes),
            approved_by=approval.approved_by,
            expires_at=database_now(session) + LIFETIME,
        )
    )
    session.flush()


def lock_code(
    session: Session, code: str, *, client: str, redirect_uri: str | None, audit: AuditContext
) -> AuthorizationCode | None:
    """Lock a code that this client can redeem. For any other code, audit why and return None."""
    query = select(AuthorizationCode).filter_by(code_hash=hash_secret(code))
    row = session.scalar(query.with_for_update())
    if row is None:
        record_code_denial(session, None, "unknown", audit=audit)
        return None
    if row.family_id is not None:
        reason = f"already used for {encode_id(Prefix.KEY, row.family_id)}"
    elif row.client != client:
        reason = "issued to another client"
    elif row.redirect_uri != redirect_uri:
        reason = "issued for another redirect URI"
    elif row.expires_at <= database_now(session):
        reason = "expired"
    else:
        return row
    record_code_denial(session, row.principal_id, reason, audit=audit)
    return None


def redeem_code(
    session: Session, code: AuthorizationCode, *, user_agent: str | None, audit: AuditContext
) -> LoginGrant | None:
    """Use up a locked code whose PKCE verifier has been checked, and start its login.

    Returns None if the agent is no longer active, or has lost all the approved scopes.
    """
    scopes = load_remaining_scopes(session, code)
    if not scopes:
        record_code_denial(session, code.principal_id, NO_SCOPES_LEFT, audit=audit)
        return None
    login = Login(
        principal_id=code.principal_id,
        tenant_id=code.tenant_id,
        client=code.client,
        approved_by=code.approved_by,
        host=sanitize_text(parse_redirect_uri(code.redirect_uri).host, 190),
        user_agent=sanitize_text(user_agent, 512),
        address=audit.address,
        audience=code.audience,
    )
    now = database_now(session)
    grant = create_family(session, login, scopes, now=now, description=code.description)
    code.family_id = login.family_id
    session.flush()
    target = encode_id(Prefix.AGENT, code.principal_id)
    record(session, code.tenant_id, audit, Action.TOKEN_ISSUE, target, reason="browser")
    return grant


def record_code_denial(
    session: Session, principal_id: bytes | None, reason: str, *, audit: AuditContext
) -> None:
    """Audit a rejected code, under the tenant of its agent if the code is known."""
    agent = None if principal_id is None else encode_id(Prefix.AGENT, principal_id)
    text = f"the authorization code is invalid ({reason})"
    record_token_denial(session, agent, text, audit=audit)
