"""Whether many bearers may still listen, asked at once: what open streams are checked by."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from functools import cache

from sqlalchemy import bindparam, or_, select
from sqlalchemy.orm import Session

from restante.identity.authority import RIGHTS
from restante.identity.principal import PrincipalKind
from restante.identity.requested_scopes import still_given
from restante.identity.scopes import ProjectScope, Scope, Verb, parse_scope
from restante.identity.tokens import Claims
from restante.storage.clock import database_now
from restante.storage.statement import Statement
from restante.storage.tables.identity import principal, project, token_key


def may_read(session: Session, bearers: Collection[Claims]) -> dict[Claims, frozenset[bytes]]:
    """The projects each bearer may read now, by four statements however many are asked about.

    None where the agent is not active, the credential or token revoked or the token's key removed.
    """
    if not bearers:
        return {}
    ids = {"principal_ids": sorted({b.principal_id for b in bearers})}
    kids = {row.kid for row in _KEYS.rows(session, {"now": database_now(session)})}
    tenants = dict(_ACTIVE.rows(session, ids))
    grants = defaultdict[bytes, frozenset[str]](frozenset)
    credentials: set[tuple[bytes, bytes]] = set()
    revoked: set[tuple[bytes, str]] = set()
    for principal_id, scope, credential_id, token_id in RIGHTS.rows(session, ids):
        if token_id is not None:
            revoked.add((principal_id, token_id))
        elif credential_id is not None:
            credentials.add((principal_id, credential_id))
        else:
            grants[principal_id] |= {scope}
    slugs = defaultdict[bytes, dict[str, bytes]](dict)
    for row in _PROJECTS.rows(session, {"tenants": sorted(set(tenants.values()))}):
        slugs[row.tenant_id][row.slug] = row.project_id

    @cache  # most agents of a tenant have the same rights
    def readable(
        tenant_id: bytes, scopes: frozenset[Scope], granted: frozenset[str]
    ) -> frozenset[bytes]:
        return _readable(scopes, list(filter(None, map(parse_scope, granted))), slugs[tenant_id])

    return {
        bearer: readable(tenants[bearer.principal_id], bearer.scopes, grants[bearer.principal_id])
        if bearer.principal_id in tenants
        and bearer.kid in kids
        and (bearer.principal_id, bearer.credential_id) in credentials
        and (bearer.principal_id, bearer.token_id) not in revoked
        else frozenset()
        for bearer in bearers
    }


def _readable(
    scopes: Collection[Scope], grants: Collection[Scope], projects: Mapping[str, bytes]
) -> frozenset[bytes]:
    given = still_given(scopes, grants=grants, slugs=projects.keys())
    return frozenset(
        projects[scope.project]
        for scope in given
        if isinstance(scope, ProjectScope) and scope.verb is Verb.READ
    )


_KEYS = Statement(
    select(token_key.c.kid).where(
        or_(token_key.c.verifies_until.is_(None), token_key.c.verifies_until > bindparam("now"))
    )
)
_ACTIVE = Statement(
    select(principal.c.principal_id, principal.c.tenant_id).where(
        principal.c.principal_id.in_(bindparam("principal_ids", expanding=True)),
        principal.c.kind == PrincipalKind.AGENT.value,
        principal.c.status == "active",
    )
)
_PROJECTS = Statement(
    select(project.c.tenant_id, project.c.slug, project.c.project_id).where(
        project.c.tenant_id.in_(bindparam("tenants", expanding=True))
    )
)
