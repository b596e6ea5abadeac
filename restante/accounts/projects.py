"""Create, list and configure projects: the labels on events that scopes refer to.

A project's settings say what happens to an ordering key after a quarantine, after how many hops a
chain of events is stopped, for how long the payloads of completed events are kept, and how failed
events are retried.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.accounts import caps
from restante.accounts.admin import AdminCaller
from restante.accounts.default_project import assign_first_project
from restante.accounts.names import check_slug
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, AuditContext
from restante.context import context
from restante.errors import NotFound, ValidationFailed
from restante.ids import new_id
from restante.models.accounts import (
    Client,
    GrantedScope,
    OnQuarantine,
    Project,
    Tenant,
)
from restante.models.types import as_stored
from restante.permissions.principal import CachedProject
from restante.permissions.roles import Permission
from restante.permissions.scopes import SLUG, ScopeAction
from restante.storage.clock import database_now
from restante.storage.loading import get_or_raise
from restante.storage.pagination import Page, fetch_page
from restante.storage.remembered import remembered
from restante.storage.statements import CompiledStatement
from restante.storage.transaction import retry_on_duplicate


def create_project(
    session: Session,
    tenant_id: bytes,
    slug: str,
    *,
    backoff: Mapping[str, float] | None = None,
    audit: AuditContext = IN_PROCESS,
) -> Project:
    """Create a project, without a permission check.

    Raises:
        ValidationFailed: The slug is invalid or taken, even with other upper and lower case.
    """
    check_slug(slug)
    caps.lock_tenant_row(session, tenant_id)
    existing = load_projects(session, tenant_id)
    if taken := [other for other in existing if other.lower() == slug.lower()]:
        raise ValidationFailed.at(
            "/slug", f"must be unique, but the project {taken[0]!r} already exists"
        )
    caps.PROJECTS.reserve(session, tenant_id, Project.__table__)
    project = Project(
        project_id=new_id(),
        tenant_id=tenant_id,
        slug=slug,
        backoff=_check_backoff(session, backoff),
        created_at=database_now(session),
    )
    session.add(project)
    with retry_on_duplicate():
        session.flush()
    if not existing:
        assign_first_project(session, project)
    mark_projects_changed(session, tenant_id)
    record(session, tenant_id, audit, Action.PROJECT_CREATE, project.public_id, reason=slug)
    return project


@remembered
def load_projects(session: Session, tenant_id: bytes) -> dict[str, CachedProject]:
    """Return all of the tenant's projects, by slug."""
    rows = _SELECT_TENANT_PROJECTS.rows(session, {"tenant": tenant_id})
    return {project.slug: project for project in map(_build_cached, rows)}


def load_project(session: Session, project_id: bytes) -> CachedProject:
    """Return a project that is known to exist, such as that of an event."""
    (row,) = _SELECT_PROJECT.rows(session, {"project": project_id})
    return _build_cached(row)


def _build_cached(row: tuple[Any, ...]) -> CachedProject:
    project_id, slug, max_hops, keep_seconds, max_attempts, text = row
    backoff = json.loads(text) if text else None
    delays = (backoff["base_seconds"], backoff["max_seconds"]) if backoff else None
    return CachedProject(project_id, slug, max_hops, keep_seconds, max_attempts, delays)


def load_project_slugs(session: Session, tenant_id: bytes) -> dict[bytes, str]:
    """Return the slugs of the tenant's projects, by id."""
    return {found.id: slug for slug, found in load_projects(session, tenant_id).items()}


def mark_projects_changed(session: Session, tenant_id: bytes) -> None:
    """Make every process reload the tenant's projects. Call it in the transaction of the change."""
    # Not a counter, which would repeat its values after a backup is restored.
    get_or_raise(
        session, select(Tenant).filter_by(tenant_id=tenant_id)
    ).projects_revision = new_id()
    session.flush()


_CACHED = select(
    Project.project_id,
    Project.slug,
    Project.max_hops,
    Project.keep_payload_seconds,
    Project.max_attempts,
    as_stored(Project.backoff),
)
_SELECT_TENANT_PROJECTS = CompiledStatement(_CACHED.where(Project.tenant_id == bindparam("tenant")))
_SELECT_PROJECT = CompiledStatement(_CACHED.where(Project.project_id == bindparam("project")))


def map_receiving_scopes(slugs: Iterable[str]) -> dict[str, str]:
    """Return the grants that let an agent receive events in these projects, each with its slug or `*`."""
    actions = (ScopeAction.READ, ScopeAction.CLAIM)
    return {f"agent:{slug}:{action}": slug for slug in (*slugs, "*") for action in actions}


def can_receive(session: Session, tenant_id: bytes, agent_id: bytes, slug: str) -> bool:
    """Return whether the agent is in the tenant, is not removed, and may read or claim in the project."""
    result = session.execute(
        select(Client.principal_id)
        .join(GrantedScope, GrantedScope.principal_id == Client.principal_id)
        .where(
            Client.principal_id == agent_id,
            Client.tenant_id == tenant_id,
            Client.kind == "agent",
            Client.status != "removed",
            GrantedScope.scope.in_(list(map_receiving_scopes([slug]))),
        )
        .limit(1)
    )
    return result.first() is not None


MAX_HOPS = 1_000_000
MAX_ATTEMPTS = 100
MAX_KEEP_PAYLOAD_SECONDS = 365 * 86_400


def add_project(session: Session, admin: AdminCaller, slug: str) -> Project:
    """Create a project on behalf of an administrator, or raise ValidationFailed."""
    admin.require(Permission.AGENTS_WRITE)
    return create_project(session, admin.tenant_id, slug, audit=admin.audit)


def read_project(
    session: Session, admin: AdminCaller, slug: str, *, locked: bool = False
) -> Project:
    """Return a project's settings, or raise NotFound. `locked` locks the row for an update."""
    admin.require(Permission.AGENTS_READ)
    return _get_project(session, admin, slug, locked=locked)


def list_projects(
    session: Session, admin: AdminCaller, *, limit: int, token: str | None = None
) -> Page[Project]:
    """Return a page of the tenant's projects, or raise PageTokenInvalid."""
    admin.require(Permission.AGENTS_READ)
    list_key = ("projects", admin.tenant_id.hex())
    query = select(Project).where(Project.tenant_id == admin.tenant_id)
    page = fetch_page(session, query, list_key, by=Project.slug, limit=limit, token=token)
    return page.map(lambda row: row[0])


def change_project(
    session: Session, admin: AdminCaller, slug: str, changes: Mapping[str, Any]
) -> Project:
    """Update a project's settings and return them.

    An ordering key that is already held stays held until its first event is redriven or discarded.
    If no value changes, nothing is audited.

    Args:
        changes: Any of `on_quarantine`, `max_hops`, `keep_payload_seconds`, `max_attempts` and
            `backoff`.

    Raises:
        NotFound: The project does not exist.
        ValidationFailed: `changes` is empty or has an invalid value.
    """
    admin.require(Permission.AGENTS_WRITE)
    if not changes:
        raise ValidationFailed.at("", f"must include at least one of {', '.join(_SETTING_NAMES)}")
    project = _get_project(session, admin, slug, locked=True)
    changed = {name: changes[name] for name in _SETTING_NAMES if name in changes}
    changed = {name: value for name, value in changed.items() if value != getattr(project, name)}
    if not changed:
        return project
    checked = {name: _check_setting(session, name, value) for name, value in changed.items()}
    for name, value in checked.items():
        setattr(project, name, value)
    session.flush()
    mark_projects_changed(session, admin.tenant_id)
    descriptions = (
        f"{name} {value if isinstance(value, str) else json.dumps(value)}"
        for name, value in changed.items()
    )
    reason = f"{slug}: {', '.join(descriptions)}"
    admin.record(session, Action.PROJECT_UPDATE, project.public_id, reason=reason)
    return project


def _check_setting(session: Session, name: str, value: Any) -> Any:
    """Validate a setting and return the value to store in its column."""
    if limit := {"max_hops": MAX_HOPS, "max_attempts": MAX_ATTEMPTS}.get(name):
        if value is not None and not 1 <= value <= limit:
            raise ValidationFailed.at(f"/{name}", f"must be between 1 and {limit}")
        return value
    if name == "backoff":
        return _check_backoff(session, value)
    if name == "keep_payload_seconds":
        if not 0 <= value <= MAX_KEEP_PAYLOAD_SECONDS:
            raise ValidationFailed.at(
                f"/{name}", f"must be between 0 and {MAX_KEEP_PAYLOAD_SECONDS} seconds (365 days)"
            )
        return value
    return OnQuarantine(value)


def _check_backoff(
    session: Session, backoff: Mapping[str, float] | None
) -> dict[str, float] | None:
    """Validate a backoff and return the value to store."""
    if backoff is None:
        return None
    base, maximum = backoff["base_seconds"], backoff["max_seconds"]
    limit = context(session).limits.max_delay_days * 86_400
    if not 0 <= maximum <= limit:
        raise ValidationFailed.at(
            "/backoff/max_seconds",
            f"is {maximum:.15g}, but must be between 0 and {limit:.15g} seconds "
            "(RESTANTE_MAX_DELAY_DAYS)",
        )
    if not 0 <= base <= maximum:
        raise ValidationFailed.at(
            "/backoff/base_seconds",
            f"is {base:.15g}, but must be between 0 and the maximum delay of {maximum:.15g} seconds",
        )
    return {"base_seconds": float(base), "max_seconds": float(maximum)}


_SETTING_NAMES = (
    "on_quarantine",
    "max_hops",
    "keep_payload_seconds",
    "max_attempts",
    "backoff",
)


def _get_project(
    session: Session, admin: AdminCaller, slug: str, *, locked: bool = False
) -> Project:
    if not SLUG.fullmatch(slug):  # No project can have this slug.
        raise NotFound
    if locked:  # Creating a room, a schedule or a source locks the tenant, and then the project.
        caps.lock_tenant_row(session, admin.tenant_id)
    query = select(Project).where(Project.tenant_id == admin.tenant_id, Project.slug == slug)
    return get_or_raise(session, query.with_for_update() if locked else query)
