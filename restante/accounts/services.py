"""Services: machine principals of a tenant without an inbox."""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy.orm import Session

from restante.accounts.enrollment import Enrolled, enrol
from restante.accounts.grants import check_grants
from restante.accounts.operators import Administrator
from restante.accounts.projects import projects_of
from restante.audit.entries import IN_PROCESS, Origin
from restante.errors import InsufficientScope, ValidationFailed
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Right
from restante.permissions.scopes import ProjectScope, Scope, TenantScope, Verb

# MERGED restante/identity/services


def create_service(
    session: Session,
    tenant_id: bytes,
    *,
    name: str,
    scopes: Sequence[str],
    by: Origin = IN_PROCESS,
) -> Enrolled:
    """A new service of the tenant; ValidationFailed as for agents, and where it would have no scope."""
    if not scopes:
        raise ValidationFailed.at(
            "/scopes", "name at least one; a service without a scope can do nothing"
        )
    granted = check_grants(
        scopes, PrincipalKind.SERVICE, slugs=projects_of(session, tenant_id), pointer="/scopes"
    )
    return enrol(session, tenant_id, PrincipalKind.SERVICE, name=name, grants=granted, by=by)


# MERGED restante/identity/service_enrolment
# Making a service through the API or the console: nobody raises himself through one he makes.


def enrol_service(
    session: Session, who: Administrator, *, name: str, scopes: Sequence[str]
) -> Enrolled:
    """A new service of the tenant with these scopes, and its secret.

    It takes the right to write agents and services, and that to assign grants. A service gives another one
    nothing that its own token does not hold, and no `*`, which no token holds. Raises ValidationFailed,
    InsufficientScope naming the first scope it has not, and what `Administrator.require` does.
    """
    who.require(Right.AGENTS_WRITE)
    slugs = projects_of(session, who.tenant_id)
    given = check_grants(scopes, PrincipalKind.SERVICE, slugs=slugs, pointer="/scopes")
    who.require_to_give(given)
    if who.role is None:
        _check_held(who, given)
    return create_service(session, who.tenant_id, name=name, scopes=scopes, by=who.by)


def _check_held(who: Administrator, given: Sequence[Scope]) -> None:
    for index, scope in enumerate(given):
        if isinstance(scope, ProjectScope) and scope.project == "*":
            raise ValidationFailed.at(
                f"/scopes/{index}",
                "a service can give only what it holds, and * is in no token: name the projects, or have an "
                "operator make the service",
            )
        if not _holds(who, scope):
            raise InsufficientScope(str(scope))


def _holds(who: Administrator, scope: Scope) -> bool:
    if scope in who.scopes:
        return True
    # to publish everywhere is to publish here
    return (
        isinstance(scope, ProjectScope)
        and scope.verb is Verb.PUBLISH
        and TenantScope.EVENTS_PUBLISH in who.scopes
    )
