"""Choose a token's scopes from the client's grants and the scopes that it requested."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from restante.errors import RestanteError
from restante.models.accounts import Client, PrincipalKind
from restante.models.auth import GRANTED
from restante.permissions.principal import explain_lost_default
from restante.permissions.scopes import (
    DEFAULT_PROJECT,
    ProjectScope,
    Scope,
    TenantScope,
    covers,
    parse_scope,
    parse_scopes,
)

MAX_SCOPES = 50
_CHANGE_DEFAULT = (
    "If the agent has moved to another project, ask an administrator to change its default "
    "instead, with `restante agent update --default-project`."
)
_NO_GRANTS = (
    "This client has no scope in any project. Ask an administrator to grant scopes with "
    "`restante agent grant` or `restante service grant`, or under Scopes in the console."
)


class InvalidScope(RestanteError):
    """The requested scope is invalid or is not granted to this client."""


def split_scopes(requested: str | None) -> list[str]:
    """Return the distinct scope names in a `scope` parameter, in order.

    An empty parameter counts as omitted (RFC 6749, section 3.2) and gives an empty list.

    Raises:
        InvalidScope: The parameter contains only white space.

    """
    if not requested:
        return []
    if requested.isspace():
        raise InvalidScope(
            "The scope parameter contains only whitespace. List the scopes that you need, or "
            "omit the parameter to get the default scopes."
        )
    return list(dict.fromkeys(requested.split(" ")))


def replace_default_project(requested: str, slug: str | None) -> str:
    """Replace `~` in each `agent:~:ACTION` of a `scope` parameter with the client's default project.

    Raises:
        InvalidScope: The client has no default project.
    """
    if slug is None:
        raise InvalidScope(_NO_GRANTS)
    return requested.replace(f":{DEFAULT_PROJECT}:", f":{slug}:")


def explain_missing_grant(client: Client, requested: str, grants: Collection[Scope]) -> str | None:
    """Return how a client gets a requested scope that it lacks, or None.

    This covers only projects that the client knows, so that it reveals no others.
    """
    known = {grant.project for grant in grants if isinstance(grant, ProjectScope)} - {"*"}
    for scope in map(parse_scope, requested.split()):
        if not isinstance(scope, ProjectScope) or any(covers(grant, scope) for grant in grants):
            continue
        problem = f"The scope {scope} is not granted to this client."
        command = f"`restante {client.kind} grant {client.public_id} {scope}`"
        advice = f"{problem} Ask an administrator to run {command}."
        if instead := explain_lost_default(client.default_project, [scope], grants):
            advice = f"{problem} {instead} Otherwise, ask an administrator to run {command}."
        if scope.project in known:
            return advice
        if scope.project == client.default_project:
            return f"{advice} {_CHANGE_DEFAULT}" if client.kind is PrincipalKind.AGENT else advice
    return None


def drop_foreign_scopes(names: Iterable[str]) -> list[str]:
    """Remove scopes such as `openid` and `offline_access`, which MCP clients send to any server."""
    return [name for name in names if name.startswith(("agent:", "tenant:"))]


def scopes_for_token(
    requested: str, *, grants: Iterable[Scope], slugs: Collection[str]
) -> list[Scope]:
    """Return the scopes of a new token. They never contain `*` or exceed the request.

    Args:
        requested: The `scope` parameter. In it, `granted` means all of the client's grants, and
            `granted:PROJECT` those in one project.
        grants: The client's grants.
        slugs: The tenant's current projects, to which `*` in a grant expands.

    Raises:
        InvalidScope: A requested scope is not granted, or the token would have no scopes or too
            many.
    """
    granted = expand_grants(grants, slugs)
    scopes = {scope: None for name in split_scopes(requested) for scope in _select(name, granted)}
    if requested == GRANTED:  # Such a token lists no scopes, so their number has no limit.
        if not scopes:
            raise InvalidScope(_NO_GRANTS)
        return list(scopes)
    if not scopes:
        raise InvalidScope(
            "This client has no grants in the requested projects. Check their spelling, or ask an "
            "administrator to grant scopes."
        )
    check_scope_count(scopes)
    return list(scopes)


def _select(name: str, granted: Collection[Scope]) -> Collection[Scope]:
    """Return the scopes that one name in a `scope` parameter means. Raises InvalidScope."""
    if name == GRANTED:
        return granted
    if name.startswith("granted:"):
        project = name.removeprefix("granted:")
        return [s for s in granted if isinstance(s, ProjectScope) and s.project == project]
    scope = parse_scope(name)
    if scope is None or (isinstance(scope, ProjectScope) and scope.project == "*"):
        # The text is not echoed, because an OAuth error allows only some characters.
        raise InvalidScope(
            "The scope parameter contains an invalid scope. Use scopes without wildcards, "
            "such as agent:shop:read, separated by single spaces."
        )
    if scope not in granted:
        # The response is identical for unknown projects and those of other tenants.
        raise InvalidScope(
            "A requested scope is not granted to this client. Check its spelling, or ask an "
            "administrator to grant it."
        )
    return [scope]


def check_scope_count(scopes: Collection[object]) -> None:
    """Raise InvalidScope if one token cannot have this many scopes."""
    if len(scopes) > MAX_SCOPES:
        raise InvalidScope(
            f"The token would have {len(scopes)} scopes, but the maximum is {MAX_SCOPES}. List "
            "fewer scopes in the scope parameter."
        )


def expand_grants(grants: Iterable[Scope], slugs: Collection[str]) -> dict[Scope, None]:
    """Return the scopes that the grants allow as an ordered set, with `*` expanded to `slugs`."""
    granted: set[Scope] = set()
    for grant in grants:
        if isinstance(grant, TenantScope):
            granted.add(grant)
        elif grant.project == "*":
            granted.update(ProjectScope(slug, grant.action) for slug in slugs)
        elif grant.project in slugs:
            granted.add(grant)
    return dict.fromkeys(sorted(granted, key=str))


def effective_scopes(
    scopes: Iterable[Scope], *, grants: Collection[Scope], slugs: Collection[str]
) -> frozenset[Scope]:
    """Return the token's scopes that are still granted and whose project still exists."""
    return frozenset(
        scope
        for scope in scopes
        if any(covers(grant, scope) for grant in grants)
        and (isinstance(scope, TenantScope) or scope.project in slugs)
    )


def resolve_login_scopes(
    approved: str, *, grants: Collection[Scope], slugs: Collection[str]
) -> frozenset[Scope]:
    """Return the scopes that a login has now. `approved` is `GRANTED` or a list with spaces."""
    if approved == GRANTED:
        return frozenset(expand_grants(grants, slugs))
    return effective_scopes(parse_scopes(approved.split()), grants=grants, slugs=slugs)
