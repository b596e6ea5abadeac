"""Load the state of access tokens: whether each is still valid, and for which scopes.

The rows read for one token are bounded: its principal, that principal's grants (at most 200), its
own credential and its own revocation. They do not grow with the tenant's projects or with the
principal's other credentials and revoked tokens.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass
from typing import NamedTuple

from sqlalchemy import bindparam, null, select, union_all
from sqlalchemy.orm import Session

from restante.accounts.enrollment import IS_UNREVOKED
from restante.auth.access_tokens import Claims
from restante.permissions.principal import PrincipalKind
from restante.permissions.scopes import ProjectScope, Scope
from restante.storage.mysql.statements import CompiledStatement, not_null
from restante.storage.tables.accounts import credential, granted_scope, principal, tenant
from restante.storage.tables.auth import revoked_token


class TokenPrincipalRow(NamedTuple):
    """The principal that an access token belongs to."""

    principal_id: bytes
    tenant_id: bytes
    kind: str
    name: str
    status: str
    require_signatures: bool
    projects_revision: bytes | None


class TokenAccessRow(NamedTuple):
    """A granted scope, a credential or a revoked token of a principal."""

    principal_id: bytes
    scope: str | None
    credential_id: bytes | None
    token_id: str | None


@dataclass(frozen=True, slots=True)
class TokenState:
    """The state of one token.

    Attributes:
        invalid_reason: Why the token is invalid, or None. If it is set, the fields after
            `restricted` are empty.
        restricted: The token is denied something that an administrator can give back, because its
            principal is disabled or has lost a grant.
        scopes: The token's scopes that the principal's grants still cover.
        projects_revision: The tenant's `projects_revision`.
    """

    invalid_reason: str | None = None
    restricted: bool = False
    tenant_id: bytes = b""
    name: str = ""
    must_sign: bool = False
    scopes: frozenset[Scope] = frozenset()
    projects_revision: bytes | None = None


def load_token_states(session: Session, tokens: Collection[Claims]) -> dict[Claims, TokenState]:
    """Return the current state of each token, using two statements for any number of tokens."""
    parameters = {"principal_ids": sorted({token.principal_id for token in tokens})}
    principals = {row.principal_id: row for row in _PRINCIPALS.rows(session, parameters)}
    rows = _ACCESS_ROWS.rows(
        session,
        {
            **parameters,
            "credential_ids": sorted({token.credential_id for token in tokens}),
            "token_ids": sorted({token.token_id for token in tokens}),
        },
    )
    grants: defaultdict[bytes, set[str]] = defaultdict(set)
    credentials: set[tuple[bytes, bytes]] = set()
    revoked: set[tuple[bytes, str]] = set()
    for principal_id, scope, credential_id, token_id in rows:
        if credential_id is not None:
            credentials.add((principal_id, credential_id))
        elif token_id is not None:
            revoked.add((principal_id, token_id))
        else:
            grants[principal_id].add(not_null(scope))

    def build_state(token: Claims) -> TokenState:
        row = principals.get(token.principal_id)
        if row is None or row.kind != token.kind or row.status != "active":
            is_disabled = row is not None and row.status == "disabled"
            return TokenState("principal_gone", restricted=is_disabled)
        if (token.principal_id, token.credential_id) not in credentials:
            return TokenState("credential_revoked")
        if (token.principal_id, token.token_id) in revoked:
            return TokenState("token_revoked")
        return _build_valid_state(token, row, grants[token.principal_id])

    return {token: build_state(token) for token in tokens}


def _build_valid_state(
    token: Claims, row: TokenPrincipalRow, grants: Collection[str]
) -> TokenState:
    scopes = frozenset(
        scope
        for scope in token.scopes
        if str(scope) in grants
        or (isinstance(scope, ProjectScope) and f"agent:*:{scope.action}" in grants)
    )
    return TokenState(
        restricted=len(scopes) < len(token.scopes),
        tenant_id=row.tenant_id,
        name=row.name,
        must_sign=bool(row.require_signatures) and token.kind is PrincipalKind.AGENT,
        scopes=scopes,
        projects_revision=row.projects_revision,
    )


_PRINCIPALS = CompiledStatement(
    select(
        principal.c.principal_id,
        principal.c.tenant_id,
        principal.c.kind,
        principal.c.name,
        principal.c.status,
        tenant.c.require_signatures,
        tenant.c.projects_revision,
    )
    .join(tenant, tenant.c.tenant_id == principal.c.tenant_id)
    .where(principal.c.principal_id.in_(bindparam("principal_ids", expanding=True))),
    TokenPrincipalRow,
)
# Returns one row for each grant, live credential and revoked token that the parameters select.
_ACCESS_ROWS = CompiledStatement(
    union_all(
        select(
            granted_scope.c.principal_id,
            granted_scope.c.scope,
            null().label("credential_id"),
            null().label("token_id"),
        ).where(granted_scope.c.principal_id.in_(bindparam("principal_ids", expanding=True))),
        select(credential.c.principal_id, null(), credential.c.credential_id, null()).where(
            credential.c.credential_id.in_(bindparam("credential_ids", expanding=True)),
            IS_UNREVOKED,
        ),
        select(revoked_token.c.principal_id, null(), null(), revoked_token.c.token_id).where(
            revoked_token.c.token_id.in_(bindparam("token_ids", expanding=True))
        ),
    ),
    TokenAccessRow,
)
