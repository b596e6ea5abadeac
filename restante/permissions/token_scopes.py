"""Choose a token's scopes from the client's grants and the scopes that it requested."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from restante.errors import RestanteError
from restante.permissions.principal import PrincipalKind
from restante.permissions.scopes import (
    ProjectScope,
    Scope,
    ScopeAction,
    TenantScope,
    covers,
    parse_scope,
)

MAX_SCOPES = 50


class InvalidScope(RestanteError):
    """The scope asked for is unknown, malformed or more than what is granted."""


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
            "The scope parameter contains only white space. Name scopes, or omit it for the default."
        )
    return list(dict.fromkeys(requested.split(" ")))


def scopes_for_token(
    requested: str | None, kind: PrincipalKind, *, grants: Iterable[Scope], slugs: Collection[str]
) -> list[Scope]:
    """Return the scopes of a new token. They never contain `*` or exceed the request.

    Args:
        requested: The `scope` parameter. If it is empty, an agent gets its read and claim scopes,
            and a service gets everything that it is granted.
        kind: The kind of client.
        grants: The client's grants.
        slugs: The tenant's current projects, to which `*` in a grant expands.

    Raises:
        InvalidScope: A requested scope is not granted, or the token would have no scopes or too
            many.
    """
    granted = expand_grants(grants, slugs)
    names = split_scopes(requested)
    if not names:
        scopes = [s for s in granted if kind is PrincipalKind.SERVICE or _is_default(s)]
        if not scopes:
            raise InvalidScope(
                "This client has no grant to read or claim; name the scope that is meant, if it has others."
            )
    else:
        scopes = []
        for text in names:
            scope = parse_scope(text)
            if scope is None or scope not in granted:
                # Use one error for all cases, so that it does not reveal which projects exist.
                raise InvalidScope("A scope that was asked for is not granted to this client.")
            scopes.append(scope)
    if len(scopes) > MAX_SCOPES:
        raise InvalidScope(f"A token holds at most {MAX_SCOPES} scopes; ask for fewer.")
    return scopes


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


def _is_default(scope: Scope) -> bool:
    return isinstance(scope, ProjectScope) and scope.action in (ScopeAction.READ, ScopeAction.CLAIM)
