"""A2A push tokens as stored credentials, which administrators can list and revoke one by one."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from sqlalchemy import func, insert, select

from restante.a2a.push import PushToken
from restante.accounts.enrollment import IS_UNREVOKED, require_fresh_token
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.auth.access_tokens import Claims, new_token_id
from restante.errors import TooManyKeys
from restante.permissions.principal import Principal
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction, TenantScope
from restante.session import Session
from restante.storage.clock import database_now, to_unix_time
from restante.storage.ids import Prefix, encode_id, new_id
from restante.storage.lookups import lock_principal
from restante.storage.tables.accounts import credential

A2A_PUSH = "a2a_push"
MAX_LIVE = 100
"""The number of live push tokens that one agent or service may have."""


def create_push_credential(
    session: Session,
    owner: Principal,
    *,
    claims: Claims,
    recipient_id: bytes,
    project: str,
    lifetime_seconds: int,
    audit: AuditContext,
) -> PushToken:
    """Store and audit a credential that publishes as `owner` to one inbox in one project.

    The caller has checked that `owner` may publish there. The new credential ends with the one
    behind `claims`, the access token of the request.

    Returns:
        The content of the token to hand out.

    Raises:
        TokenTooOld: The access token is older than 60 seconds.
        TooManyKeys: The owner already has `MAX_LIVE` live push tokens.

    """
    require_fresh_token(session, claims.issued_at)
    # The lock keeps concurrent requests from passing the limit together.
    lock_principal(session, owner.id)
    now = database_now(session)
    live = select(func.count()).where(
        credential.c.principal_id == owner.id,
        credential.c.kind == A2A_PUSH,
        credential.c.expires_at > now,
        IS_UNREVOKED,
    )
    if session.execute(live).scalar_one() >= MAX_LIVE:
        raise TooManyKeys(
            f"The {owner.kind} has reached the limit of {MAX_LIVE} active A2A push tokens. Reuse a "
            "token for several tasks, revoke a token, or choose a shorter expires_in_seconds."
        )
    credential_id = new_id()
    expires_at = now.replace(microsecond=0) + timedelta(seconds=lifetime_seconds)
    description = f"publishes to {encode_id(Prefix.AGENT, recipient_id)} in {project}"
    session.execute(
        insert(credential).values(
            credential_id=credential_id,
            principal_id=owner.id,
            kind=A2A_PUSH,
            parent_id=claims.credential_id,
            description=description,
            created_at=now,
            expires_at=expires_at,
        )
    )
    reason = f"{A2A_PUSH} {encode_id(Prefix.KEY, credential_id)}: {description}"
    record(
        session, owner.tenant_id, audit, Action.CREDENTIAL_CREATE, owner.public_id, reason=reason
    )
    scope: Scope = TenantScope.EVENTS_PUBLISH
    if scope not in owner.scopes:
        scope = ProjectScope(project, ScopeAction.PUBLISH)
    push_claims = replace(
        claims,
        # An id of its own, so that revoking the access token leaves it valid.
        token_id=new_token_id(),
        credential_id=credential_id,
        scopes=frozenset({scope}),
        issued_at=int(to_unix_time(now)),
        expires_at=int(to_unix_time(expires_at)),
    )
    return PushToken(claims=push_claims, recipient_id=recipient_id, project=project)
