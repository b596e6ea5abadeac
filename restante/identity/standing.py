"""Whether many bearers may still listen, asked at once: what open streams are checked by."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from sqlalchemy import bindparam, or_, select
from sqlalchemy.orm import Session

from restante.identity.principal import PrincipalKind
from restante.identity.scopes import ProjectScope, Verb
from restante.identity.token_state import load_token_states
from restante.identity.tokens import Claims
from restante.storage.clock import database_now
from restante.storage.statement import Statement
from restante.storage.tables.identity import project, server_key


class KeyIdRow(NamedTuple):
    """The id of a server key."""

    kid: str


class ProjectIdRow(NamedTuple):
    """The id of a project, with its tenant and slug."""

    tenant_id: bytes
    slug: str
    project_id: bytes


def may_read(session: Session, bearers: Collection[Claims]) -> dict[Claims, frozenset[bytes]]:
    """The projects each bearer may read now, by four statements however many are asked about.

    None where the agent is not active, the credential or token revoked or the token's key removed.
    """
    if not bearers:
        return {}
    kids = {row.kid for row in _KEYS.rows(session, {"now": database_now(session)})}
    readable = {
        bearer: [
            (state.tenant_id, scope.project)
            for scope in state.scopes
            if isinstance(scope, ProjectScope) and scope.verb is Verb.READ
        ]
        for bearer, state in load_token_states(session, bearers).items()
        if bearer.kid in kids and bearer.kind is PrincipalKind.AGENT
    }
    named = {place for places in readable.values() for place in places}
    ids: dict[tuple[bytes, str], bytes] = {}
    if named:
        tenants, slugs = (sorted(set(column)) for column in zip(*named, strict=True))
        rows = _PROJECTS.rows(session, {"tenants": tenants, "slugs": slugs})
        ids = {(row.tenant_id, row.slug): row.project_id for row in rows}
    return {
        bearer: frozenset(ids[place] for place in readable.get(bearer, ()) if place in ids)
        for bearer in bearers
    }


_KEYS = Statement(
    select(server_key.c.kid).where(
        or_(server_key.c.verifies_until.is_(None), server_key.c.verifies_until > bindparam("now"))
    ),
    KeyIdRow,
)
_PROJECTS = Statement(
    select(project.c.tenant_id, project.c.slug, project.c.project_id).where(
        project.c.tenant_id.in_(bindparam("tenants", expanding=True)),
        project.c.slug.in_(bindparam("slugs", expanding=True)),
    ),
    ProjectIdRow,
)
