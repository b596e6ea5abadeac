"""Validate, read and change grants: the scopes that an agent or a service may request.

Changes are atomic and lock the client, so concurrent changes are applied one after the other and
never mixed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass

from sqlalchemy import ColumnElement, bindparam, delete, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import NAME_INDEX_HINT, get_client, lock_live_client
from restante.accounts.default_project import find_default_project
from restante.accounts.projects import load_projects
from restante.audit.entries import MAX_REASON_CHARACTERS as AUDIT_REASON_CHARACTERS
from restante.audit.entries import Action
from restante.errors import InsufficientScope, ValidationFailed
from restante.ids import Prefix, PublicIdProperty
from restante.models.accounts import Client, ClientStatus, GrantedScope, PrincipalKind
from restante.notifications.notify import NEW_GRANTS, notify
from restante.notifications.presence import end_scope_refusal
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.permissions.scopes import (
    ProjectScope,
    Scope,
    ScopeAction,
    TenantScope,
    covers,
    parse_scope,
    parse_scopes,
)
from restante.permissions.token_scopes import expand_grants, resolve_login_scopes
from restante.storage.loading import insert_many
from restante.storage.pagination import Page, fetch_page
from restante.storage.statements import CompiledStatement
from restante.storage.text import contains_text

MAX_GRANTS = 200
WORK_ACTIONS = {PrincipalKind.AGENT: ScopeAction.CLAIM, PrincipalKind.SERVICE: ScopeAction.PUBLISH}
"""What each kind of client is for. The console shows a client that the server keeps from it."""


def check_grants(
    texts: Sequence[str], kind: PrincipalKind, *, slugs: Collection[str], pointer: str
) -> list[Scope]:
    """Parse and validate scopes to be granted, and return them without duplicates.

    Args:
        kind: The kind of client. Only services can be granted `tenant:` scopes.
        slugs: The tenant's projects. A project scope must name one of them, or `*`.
        pointer: The JSON Pointer of the list, for errors.

    Raises:
        ValidationFailed: A scope cannot be granted, or there are too many.
    """
    scopes: dict[Scope, None] = {}
    for index, text in enumerate(texts):
        scope = parse_scope(text)
        item_pointer = f"{pointer}/{index}"
        if scope is None:
            raise ValidationFailed.at(
                item_pointer,
                f"{text[:80]!r} is not a valid scope. Use a project scope such as "
                "agent:shop:read, or a tenant scope such as tenant:events:publish. /api/docs "
                "lists all scopes",
            )
        if isinstance(scope, TenantScope) and kind is not PrincipalKind.SERVICE:
            raise ValidationFailed.at(item_pointer, f"{text} can be granted only to services")
        if isinstance(scope, ProjectScope) and scope.project != "*" and scope.project not in slugs:
            raise ValidationFailed.at(
                item_pointer,
                f"the project {scope.project!r} does not exist. Create it first, or use * for all "
                "projects",
            )
        scopes[scope] = None
    if len(scopes) > MAX_GRANTS:
        raise ValidationFailed.at(
            pointer,
            f"must have at most {MAX_GRANTS} scopes, but has {len(scopes)}. Use * to cover all "
            "projects with one scope",
        )
    return list(scopes)


def allows(grant: Scope, scope: Scope) -> bool:
    """Return whether a grant allows all that a scope does. Tenant-wide publishing covers every project."""
    publishes = isinstance(scope, ProjectScope) and scope.action is ScopeAction.PUBLISH
    return covers(grant, scope) or (publishes and grant is TenantScope.EVENTS_PUBLISH)


def grants_work(kind: PrincipalKind, scope: Scope | None) -> bool:
    """Return whether a scope lets an agent claim, or lets a service publish."""
    if scope is TenantScope.EVENTS_PUBLISH:
        return kind is PrincipalKind.SERVICE
    return isinstance(scope, ProjectScope) and scope.action is WORK_ACTIONS[kind]


def require_can_grant_to_service(
    admin: AdminCaller, scopes: Collection[Scope], *, texts: Sequence[str], pointer: str
) -> None:
    """Require the authority to give `scopes` to a new or an existing service.

    A service can pass on only the scopes in its own token, so it cannot escalate its privileges.
    That excludes `*`, which no token contains.

    Args:
        texts: The request's list, which contains the scopes.
        pointer: The JSON Pointer of that list, for errors.
    """
    admin.require_can_grant(scopes)
    if admin.role is not None:
        return
    for index, scope in enumerate(map(parse_scope, texts)):
        if scope not in scopes or not isinstance(scope, ProjectScope):
            continue
        if scope.project == ALL_PROJECTS:
            raise ValidationFailed.at(
                f"{pointer}/{index}",
                "must not use *, because a service can grant only the scopes in its own token. "
                "List each project, or ask a tenant admin to grant the scope",
            )
        if not any(allows(own, scope) for own in admin.scopes):
            raise InsufficientScope(str(scope))


def add_grants(session: Session, principal_id: bytes, scopes: Iterable[Scope]) -> None:
    """Grant scopes to a principal, which must not have any of them yet."""
    rows = [{"principal_id": principal_id, "scope": str(scope)} for scope in scopes]
    insert_many(session, GrantedScope, rows)


def get_grants(session: Session, principal_id: bytes) -> frozenset[Scope]:
    """Return a principal's current grants."""
    return parse_scopes(session.scalars(_GRANTS, {"principal": principal_id}))


_GRANTS = select(GrantedScope.scope).where(GrantedScope.principal_id == bindparam("principal"))


def load_login_scopes(
    session: Session, tenant_id: bytes, principal_id: bytes, approved: str
) -> frozenset[Scope]:
    """Return those of a login's approved scopes that are granted now, in projects that exist."""
    grants = get_grants(session, principal_id)
    return resolve_login_scopes(approved, grants=grants, slugs=load_projects(session, tenant_id))


def list_granted_projects(session: Session, agent: Client, action: ScopeAction) -> list[str]:
    """Return the slugs of the projects in which an agent's grants allow an action, default first."""
    grants = get_grants(session, agent.id)
    slugs = [
        slug
        for slug in load_projects(session, agent.tenant_id)
        if any(covers(grant, ProjectScope(slug, action)) for grant in grants)
    ]
    return sorted(slugs, key=lambda slug: (slug != agent.default_project, slug))


def list_publishable_projects(session: Session, client: Principal) -> list[str]:
    """Return the sorted slugs of the projects in which a client's grants allow publishing."""
    grants = get_grants(session, client.id)
    return [
        slug
        for slug in sorted(client.projects)
        if any(allows(grant, ProjectScope(slug, ScopeAction.PUBLISH)) for grant in grants)
    ]


def read_grants(
    session: Session,
    admin: AdminCaller,
    public_id: str,
    *,
    kind: PrincipalKind = PrincipalKind.AGENT,
) -> list[str]:
    """Return a client's grants as sorted strings, or raise NotFound."""
    admin.require(Permission.GRANTS_READ, Permission.AGENTS_READ)
    client = get_client(session, admin.tenant_id, kind, public_id)
    return sorted(map(str, get_grants(session, client.id)))


def replace_grants(
    session: Session,
    admin: AdminCaller,
    public_id: str,
    grants: Sequence[str],
    *,
    kind: PrincipalKind = PrincipalKind.AGENT,
    reason: str | None = None,
) -> list[str]:
    """Replace all of a client's grants, and return the new ones sorted and without duplicates.

    A withdrawn scope stops working on every node at once, even in tokens that are already
    issued. An added scope appears in all tokens and logins that follow the grants.

    Args:
        reason: An explanation for the audit log.

    Raises:
        NotFound: The client does not exist or is removed.
        ValidationFailed: A scope cannot be granted.
        InsufficientScope: A service adds a scope that it lacks to itself or to another service.
    """
    admin.require(Permission.GRANTS_REVOKE)
    client = lock_live_client(session, admin.tenant_id, kind, public_id)
    slugs = load_projects(session, admin.tenant_id)
    wanted = set(check_grants(grants, kind, slugs=slugs, pointer="/grants"))
    current = get_grants(session, client.id)
    given, withdrawn = wanted - current, current - wanted
    if kind is PrincipalKind.SERVICE:
        admin.require(Permission.AGENTS_WRITE)  # As for creating or disabling the service.
        require_can_grant_to_service(admin, given, texts=grants, pointer="/grants")
    elif given:
        admin.require(Permission.GRANTS_WRITE)
        notify(session, client.id, NEW_GRANTS)
    if withdrawn:
        own = delete(GrantedScope).where(GrantedScope.principal_id == client.id)
        session.execute(own.where(GrantedScope.scope.in_([str(scope) for scope in withdrawn])))
    add_grants(session, client.id, given)
    if any(grants_work(kind, scope) for scope in given):
        end_scope_refusal(session, client.id)
    if client.default_project is None:
        client.default_project = find_default_project(session, admin.tenant_id, wanted)
        session.flush()
    reasons = [
        *_format_audit_reasons("removed: ", withdrawn),
        *_format_audit_reasons("added: ", given),
    ]
    if reasons and reason is not None:
        reasons.append(f"reason: {reason}")
    if 0 < len(combined := "; ".join(reasons)) <= AUDIT_REASON_CHARACTERS:
        reasons = [combined]
    for text in reasons:
        admin.record(session, Action.GRANT_ASSIGN, client.public_id, reason=text)
    return sorted(map(str, wanted))


def _format_audit_reasons(label: str, scopes: Iterable[Scope]) -> Iterator[str]:
    """List the scopes in as many audit reasons as needed, so that none is truncated."""
    text = ""
    for scope in sorted(map(str, scopes)):
        longer = f"{text}, {scope}" if text else f"{label}{scope}"
        if len(longer) > AUDIT_REASON_CHARACTERS:
            yield text
            longer = f"{label}{scope}"
        text = longer
    if text:
        yield text


MAX_REASON_LENGTH = 480
"""The limit leaves room for the prefix that the audit entry adds."""


def change_grants(
    session: Session,
    admin: AdminCaller,
    public_id: str,
    *,
    added: Iterable[Scope] = (),
    removed: Iterable[Scope] = (),
    kind: PrincipalKind = PrincipalKind.AGENT,
    reason: str | None = None,
) -> list[str]:
    """Add and remove some of a client's grants, and keep the others. See `replace_grants`."""
    admin.require(Permission.GRANTS_REVOKE)
    client = lock_live_client(session, admin.tenant_id, kind, public_id)
    wanted = get_grants(session, client.id).difference(removed).union(added)
    return replace_grants(
        session, admin, public_id, sorted(map(str, wanted)), kind=kind, reason=reason
    )


def set_default_project(session: Session, admin: AdminCaller, public_id: str, slug: str) -> Client:
    """Choose the project for an agent's requests that name none, and return the agent.

    Raises:
        NotFound: The agent does not exist or is removed.
        ValidationFailed: The agent has no scope in such a project.
    """
    admin.require(Permission.GRANTS_WRITE)
    agent = lock_live_client(session, admin.tenant_id, PrincipalKind.AGENT, public_id)
    scopes = expand_grants(get_grants(session, agent.id), load_projects(session, admin.tenant_id))
    if slug not in group_by_project(scopes):
        raise ValidationFailed.at(
            "/default_project",
            f"is {slug[:64]!r}, in which the agent has no scope. Check the slug, or grant one first",
        )
    agent.default_project = slug
    session.flush()
    admin.record(session, Action.AGENT_UPDATE, public_id, reason=f"default_project {slug}")
    return agent


ALL_PROJECTS = "*"


@dataclass(frozen=True, slots=True)
class AgentGrants:
    """An agent and its grants."""

    id: bytes
    name: str
    status: ClientStatus
    grants: frozenset[Scope]

    public_id = PublicIdProperty(Prefix.AGENT)


def group_by_project(scopes: Collection[Scope]) -> dict[str, list[ScopeAction]]:
    """Return the actions of the project scopes, ordered by slug. `*` counts as a slug of its own."""
    slugs = sorted({scope.project for scope in scopes if isinstance(scope, ProjectScope)})
    return {
        slug: [action for action in ScopeAction if ProjectScope(slug, action) in scopes]
        for slug in slugs
    }


def list_agent_grants(
    session: Session,
    admin: AdminCaller,
    *,
    limit: int,
    token: str | None = None,
    name_part: str = "",
    project: str | None = None,
    action: ScopeAction | None = None,
) -> Page[AgentGrants]:
    """Return a page of agents with their grants, ordered by name.

    Removed agents are left out. The `project` and `action` filters also match grants for `*`.

    Args:
        name_part: Return only agents whose name contains this text, in any case.
        project: Return only agents with a grant in this project.
        action: Return only agents that are granted this action.

    Raises:
        PageTokenInvalid: `token` does not belong to this query.
    """
    admin.require(Permission.GRANTS_READ, Permission.AGENTS_READ)
    list_key = ("granted", admin.tenant_id.hex(), name_part, project or "", action or "")
    query = select(Client.principal_id, Client.name, Client.status).where(
        Client.tenant_id == admin.tenant_id,
        Client.kind == PrincipalKind.AGENT.value,
        Client.status != ClientStatus.REMOVED.value,
    )
    if name_part:
        query = query.where(contains_text(Client.name, name_part))
    if project or action:
        slugs = [project] if project else list(load_projects(session, admin.tenant_id))
        query = query.where(has_grant(slugs, [action] if action else list(ScopeAction)))
        query = query.with_hint(Client, NAME_INDEX_HINT, "mysql")
    page = fetch_page(session, query, list_key, by=Client.name, limit=limit, token=token)
    grants = load_grants_by_principal(session, [row.principal_id for row in page.items])
    return page.map(
        lambda row: AgentGrants(row.principal_id, row.name, row.status, grants[row.principal_id])
    )


def load_grants_by_principal(
    session: Session, ids: Collection[bytes]
) -> dict[bytes, frozenset[Scope]]:
    """Return the current grants of several principals, by id."""
    grants: defaultdict[bytes, set[str]] = defaultdict(set)
    if ids:
        for principal_id, scope in _GRANTS_OF_MANY.rows(session, {"ids": sorted(ids)}):
            grants[principal_id].add(scope)
    texts = {id_: frozenset(grants[id_]) for id_ in ids}
    parsed = {each: parse_scopes(each) for each in set(texts.values())}
    return {id_: parsed[texts[id_]] for id_ in ids}


_GRANTS_OF_MANY = CompiledStatement(
    select(GrantedScope.principal_id, GrantedScope.scope)
    # Without statistics, MySQL would scan all grants. The join makes it look up each id.
    .join_from(Client, GrantedScope, GrantedScope.principal_id == Client.principal_id)
    .where(Client.principal_id.in_(bindparam("ids", expanding=True)))
    .prefix_with("STRAIGHT_JOIN", dialect="mysql")
    .with_hint(GrantedScope, "FORCE INDEX (PRIMARY)", "mysql")
)


def has_grant(slugs: Iterable[str], actions: Sequence[ScopeAction]) -> ColumnElement[bool]:
    """Build the condition that a `principal` has one of the actions in one of the projects or in `*`."""
    scopes = [
        str(ProjectScope(slug, action)) for slug in (*slugs, ALL_PROJECTS) for action in actions
    ]
    grant = (
        select(GrantedScope.principal_id)
        .with_hint(GrantedScope, "FORCE INDEX (PRIMARY)", "mysql")
        .where(GrantedScope.principal_id == Client.principal_id)
        .where(GrantedScope.scope.in_(scopes))
    )
    # Use a scalar subquery. For EXISTS, MySQL and MariaDB would first collect all holders.
    return grant.limit(1).scalar_subquery().is_not(None)
