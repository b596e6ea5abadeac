"""The authenticated agent or service, which operations take as an argument to check scopes."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace

from restante.errors import InsufficientScope, RestanteError, ValidationFailed
from restante.ids import encode_id
from restante.models.accounts import DEFAULT_MAX_HOPS, AgentProtocol, PrincipalKind
from restante.permissions.scopes import (
    DEFAULT_PROJECT,
    ProjectScope,
    Scope,
    ScopeAction,
    TenantScope,
)

_TENANT_WIDE_SCOPES = {
    ScopeAction.PUBLISH: TenantScope.EVENTS_PUBLISH,
    ScopeAction.PEER_MEMORY: TenantScope.MEMORY_WRITE,
}
"""The tenant scopes that allow an action in every project of the tenant."""


_MAX_SUGGESTED_SCOPES = 3


class NoSingleScope(InsufficientScope):
    """A scope error for which several scopes would work, or for which none is known.

    `required_scope` is the first of `scopes`, or None if there are none.
    """

    def __init__(self, detail: str, *scopes: str) -> None:
        RestanteError.__init__(self, detail, required_scope=scopes[0] if scopes else None)
        self.scopes = scopes[:1]


class ActionNotAllowed(NoSingleScope):
    """The token does not allow `action` in any project. Each of `scopes` would allow it."""

    def __init__(self, action: ScopeAction, *scopes: str) -> None:
        wanted = " or ".join(scopes) or f"the {action} scope for your project"
        super().__init__(
            f"The token has no {action} scope for any project. Ask an administrator to grant {wanted}. "
            "If you narrow the token with the scope parameter of /oauth/token, also list it there.",
            *scopes,
        )
        self.action = action


class ProtocolDisabled(RestanteError):
    """The tenant has turned this protocol off. Ask a tenant admin to add it to `protocols`."""


class AnsweredByPeople(NoSingleScope):
    """People answer the agent's inbox, so no scope allows it to claim, settle or commit."""

    def __init__(self) -> None:
        super().__init__(
            "People answer this inbox, so tokens and callbacks cannot claim, settle or commit its "
            "events. To change this, ask an administrator to empty the agent's answered_by list."
        )


CLIENT_KINDS = (PrincipalKind.AGENT, PrincipalKind.SERVICE)


def explain_lost_default(
    default_project: str | None, missing: Iterable[ProjectScope], held: Collection[Scope]
) -> str | None:
    """Return the advice for a client that lacks a scope in its default project, but has it in others."""
    actions = {scope.action for scope in missing if scope.project == default_project}
    others = {s.project for s in held if isinstance(s, ProjectScope) and s.action in actions}
    if not (slugs := sorted(others - {default_project})[:_MAX_SUGGESTED_SCOPES]):
        return None
    return (
        f"A request that names no project uses the default project, {default_project}. Name one of "
        f"these projects in the request: {', '.join(slugs)}."
    )


@dataclass(frozen=True, slots=True)
class CachedProject:
    """An immutable copy of the project settings that publish, claim and settle need.

    An event with more than `max_hops` hops starts in quarantine. Members can read a completed
    event's payload for `keep_payload_seconds`. `max_attempts` and `backoff` are the defaults for a
    publication's fields of the same names.
    """

    id: bytes
    slug: str
    max_hops: int = DEFAULT_MAX_HOPS
    keep_payload_seconds: int = 0
    max_attempts: int | None = None
    backoff: tuple[float, float] | None = None


@dataclass(frozen=True, slots=True)
class Principal:
    """An authenticated agent, service or source.

    `scopes` are the token's scopes that the client's grants still allow. `projects` has all of the
    tenant's projects by slug, so that scopes can be resolved to project ids.
    """

    tenant_id: bytes
    kind: PrincipalKind
    id: bytes
    name: str
    scopes: frozenset[Scope]
    projects: Mapping[str, CachedProject] = field(repr=False)
    # The slug for requests that name no project. It grants no access.
    default_project: str | None = None
    # Whether the tenant requires agents to sign requests that change data.
    must_sign: bool = False
    # Whether the current request has a valid signature.
    signed: bool = False
    # The protocols that the tenant has turned on.
    protocols: tuple[AgentProtocol, ...] = tuple(AgentProtocol)
    # Whether members answer the agent's inbox. If so, its claim scopes have no effect.
    answered_by_people: bool = False
    # A principal is reused until its permissions change, and each request repeats these lookups.
    _allowed_projects: dict[ScopeAction, tuple[CachedProject, ...]] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )

    @property
    def public_id(self) -> str:
        """The id as the API shows it: `agt_…`, `svc_…` or `src_…`."""
        return encode_id(self.kind.prefix, self.id)

    def as_signer(self) -> Principal:
        """Return a copy that is marked as having signed the request."""
        return replace(self, signed=True)

    def has(self, scope: TenantScope) -> bool:
        """Return whether the principal has a tenant scope."""
        return scope in self.scopes

    def resolve_project(self, slug: str | None) -> str:
        """Return the slug that a request names, or else the default. This checks no scope.

        Raises:
            ValidationFailed: The request names no project, and the principal has no default.
        """
        if slug and slug != DEFAULT_PROJECT:
            return slug
        if self.default_project is None:
            raise ValidationFailed.at(
                "/project",
                "is required, because this client has no default project yet. If the tenant has "
                "no project, ask an administrator to run `restante project create`.",
            )
        return self.default_project

    def allowed_projects(self, action: ScopeAction) -> tuple[CachedProject, ...]:
        """Return the projects in which the principal may perform `action`, sorted by slug."""
        projects = self._allowed_projects.get(action)
        if projects is None:
            projects = self._allowed_projects[action] = self._compute_allowed_projects(action)
        return projects

    def _is_reserved_for_people(self, action: ScopeAction) -> bool:
        return self.answered_by_people and action is ScopeAction.CLAIM

    def _compute_allowed_projects(self, action: ScopeAction) -> tuple[CachedProject, ...]:
        if self._is_reserved_for_people(action):
            return ()
        tenant_scope = _TENANT_WIDE_SCOPES.get(action)
        if tenant_scope is not None and tenant_scope in self.scopes:
            return tuple(self.projects[slug] for slug in sorted(self.projects))
        slugs = {
            s.project for s in self.scopes if isinstance(s, ProjectScope) and s.action is action
        }
        return tuple(self.projects[slug] for slug in sorted(slugs & self.projects.keys()))

    def require_any(self, action: ScopeAction) -> tuple[CachedProject, ...]:
        """Return the projects that allow `action`. Raises InsufficientScope if there are none."""
        projects = self.allowed_projects(action)
        if not projects:
            raise self.build_action_error(action)
        return projects

    def build_action_error(
        self, action: ScopeAction, tenant_scope: TenantScope | None = None
    ) -> NoSingleScope:
        """Return the error for an action that the token allows in no project.

        The error suggests only projects that the token names, or else the default project, so it
        reveals no others. To a service it also suggests `tenant_scope`.
        """
        if self._is_reserved_for_people(action):
            return AnsweredByPeople()
        slugs = sorted({s.project for s in self.scopes if isinstance(s, ProjectScope)})
        if not slugs and self.default_project:
            slugs = [self.default_project]
        slugs.sort(key=lambda slug: slug != self.default_project)
        scopes = [str(ProjectScope(slug, action)) for slug in slugs[:_MAX_SUGGESTED_SCOPES]]
        if tenant_scope is not None and self.kind is PrincipalKind.SERVICE:
            if action is not ScopeAction.PUBLISH:  # A service can be granted no other action.
                scopes.clear()
            scopes.append(tenant_scope.value)
        return ActionNotAllowed(action, *scopes)

    def require(self, action: ScopeAction, slug: str) -> CachedProject:
        """Return the project `slug` if the principal may perform `action` in it.

        Raises:
            InsufficientScope: The scope is missing or the project does not exist. The error is the
                same in both cases, so that it does not reveal which projects exist.
        """
        if self._is_reserved_for_people(action):
            raise AnsweredByPeople
        project = self.projects.get(slug)
        if project is not None and (
            _TENANT_WIDE_SCOPES.get(action) in self.scopes
            or ProjectScope(slug, action) in self.scopes
        ):
            return project
        raise self.build_scope_error(ProjectScope(slug, action))

    def build_scope_error(self, *missing: ProjectScope) -> InsufficientScope:
        """Return the error for scopes that the token lacks, with the remedy that suits them."""
        advice = explain_lost_default(self.default_project, missing, self.scopes)
        return InsufficientScope(*map(str, missing), advice=advice)
