"""Create, list and configure projects: the labels on events that scopes refer to.

A project's settings say what happens to an ordering key after a quarantine, after how many hops a
chain of events is stopped, for how long the payloads of completed events are kept, and how failed
events are retried.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum
from typing import Any

from sqlalchemy import bindparam, insert, select, update
from sqlalchemy.orm import Session

from restante import models
from restante.accounts import caps
from restante.accounts.members import AdminCaller
from restante.accounts.names import check_slug
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, AuditContext
from restante.context import context
from restante.errors import NotFound, ValidationFailed
from restante.ids import Prefix, PublicIdProperty, encode_id, new_id
from restante.models.accounts import Client, GrantedScope, Tenant
from restante.permissions.principal import DEFAULT_MAX_HOPS, Project
from restante.permissions.roles import Permission
from restante.permissions.scopes import SLUG, ScopeAction
from restante.storage.clock import database_now
from restante.storage.loading import RowLoader, converted
from restante.storage.pagination import Page, fetch_page
from restante.storage.transaction import retry_on_duplicate


def create_project(
    session: Session,
    tenant_id: bytes,
    slug: str,
    *,
    keep_payload_seconds: int = 0,
    backoff: Mapping[str, float] | None = None,
    audit: AuditContext = IN_PROCESS,
) -> Project:
    """Create a project, without a permission check. Raises ValidationFailed if the slug is taken."""
    check_slug(slug)
    caps.lock_tenant_row(session, tenant_id)
    if slug in load_projects(session, tenant_id):
        raise ValidationFailed.at(
            "/slug", f"must be unique, but the project {slug!r} already exists"
        )
    caps.PROJECTS.reserve(session, tenant_id, models.accounts.Project.__table__)
    project_id = new_id()
    with retry_on_duplicate():
        session.execute(
            insert(models.accounts.Project).values(
                project_id=project_id,
                tenant_id=tenant_id,
                slug=slug,
                max_hops=DEFAULT_MAX_HOPS,
                keep_payload_seconds=keep_payload_seconds,
                backoff=_dump_backoff(session, backoff),
                created_at=database_now(session),
            )
        )
    mark_projects_changed(session, tenant_id)
    target = encode_id(Prefix.PROJECT, project_id)
    record(session, tenant_id, audit, Action.PROJECT_CREATE, target, reason=slug)
    return load_project(session, project_id)


def load_projects(session: Session, tenant_id: bytes) -> dict[str, Project]:
    """Return all of the tenant's projects, by slug."""
    rows = session.execute(_SELECT_TENANT_PROJECTS, {"tenant": tenant_id}).all()
    return {row.slug: _PROJECTS.build(row) for row in rows}


def load_project(session: Session, project_id: bytes) -> Project:
    """Return a project that is known to exist, such as that of an event."""
    (row,) = session.execute(_SELECT_PROJECT, {"project": project_id}).all()
    return _PROJECTS.build(row)


def _parse_backoff(text: str) -> tuple[float, float] | None:
    stored = json.loads(text)
    return (stored["base_seconds"], stored["max_seconds"]) if stored else None


def load_project_slugs(session: Session, tenant_id: bytes) -> dict[bytes, str]:
    """Return the slugs of the tenant's projects, by id."""
    return {found.id: slug for slug, found in load_projects(session, tenant_id).items()}


def mark_projects_changed(session: Session, tenant_id: bytes) -> None:
    """Make every process reload the tenant's projects. Call it in the transaction of the change."""
    # Not a counter, which would repeat its values after a backup is restored.
    session.execute(
        update(Tenant).filter_by(tenant_id=tenant_id).values(projects_revision=new_id())
    )


_PROJECTS = RowLoader(
    Project,
    models.accounts.Project.__table__,
    backoff=converted(models.accounts.Project.backoff, _parse_backoff),
)
_SELECT_TENANT_PROJECTS = _PROJECTS.select().where(
    models.accounts.Project.tenant_id == bindparam("tenant")
)
_SELECT_PROJECT = _PROJECTS.select().where(
    models.accounts.Project.project_id == bindparam("project")
)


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


class OnQuarantine(StrEnum):
    """What happens to an ordering key when its first event is quarantined."""

    SKIP = "skip"
    HOLD = "hold"


MAX_HOPS = 1_000_000
MAX_ATTEMPTS = 100
SUGGESTED_KEEP_PAYLOAD_SECONDS = 7 * 86_400
"""The setting of projects that `init`, the demo and the console create. The API's default is 0."""
MAX_KEEP_PAYLOAD_SECONDS = 365 * 86_400


@dataclass(frozen=True, slots=True)
class ProjectSettings:
    """A project and its settings.

    Attributes:
        max_hops: An event with more hops than this starts in quarantine.
        keep_payload_seconds: How long members can read the payload of a completed event.
        max_attempts: The default attempts of new events, or None for the server's setting.
        backoff: Their default `base_seconds` and `max_seconds`, or None for the default delays.
        created_at: The creation time in UTC.
    """

    id: bytes
    slug: str
    on_quarantine: OnQuarantine
    max_hops: int
    keep_payload_seconds: int
    max_attempts: int | None
    backoff: dict[str, float] | None
    created_at: datetime

    public_id = PublicIdProperty(Prefix.PROJECT)


_SETTINGS = RowLoader(ProjectSettings, models.accounts.Project.__table__)


def add_project(
    session: Session, admin: AdminCaller, slug: str, *, keep_payload_seconds: int = 0
) -> ProjectSettings:
    """Create a project on behalf of an administrator, or raise ValidationFailed."""
    admin.require(Permission.AGENTS_WRITE)
    create_project(
        session, admin.tenant_id, slug, keep_payload_seconds=keep_payload_seconds, audit=admin.audit
    )
    return _find_settings(session, admin, slug)


def read_project(
    session: Session, admin: AdminCaller, slug: str, *, locked: bool = False
) -> ProjectSettings:
    """Return a project's settings, or raise NotFound. `locked` locks the row for an update."""
    admin.require(Permission.AGENTS_READ)
    return _find_settings(session, admin, slug, locked=locked)


def list_projects(
    session: Session, admin: AdminCaller, *, limit: int, token: str | None = None
) -> Page[ProjectSettings]:
    """Return a page of the tenant's projects, or raise PageTokenInvalid."""
    admin.require(Permission.AGENTS_READ)
    list_key = ("projects", admin.tenant_id.hex())
    query = _SETTINGS.select().where(models.accounts.Project.tenant_id == admin.tenant_id)
    page = fetch_page(
        session, query, list_key, by=models.accounts.Project.slug, limit=limit, token=token
    )
    return page.map(_SETTINGS.build)


def change_project(
    session: Session, admin: AdminCaller, slug: str, changes: Mapping[str, Any]
) -> ProjectSettings:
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
    settings = _find_settings(session, admin, slug, locked=True)
    changed = {name: changes[name] for name in _SETTING_NAMES if name in changes}
    changed = {name: value for name, value in changed.items() if value != getattr(settings, name)}
    if not changed:
        return settings
    session.execute(
        update(models.accounts.Project)
        .filter_by(project_id=settings.id)
        .values({name: _column_value(session, name, value) for name, value in changed.items()})
    )
    mark_projects_changed(session, admin.tenant_id)
    descriptions = (
        f"{name} {value if isinstance(value, str) else json.dumps(value)}"
        for name, value in changed.items()
    )
    reason = f"{slug}: {', '.join(descriptions)}"
    admin.record(session, Action.PROJECT_UPDATE, settings.public_id, reason=reason)
    return replace(settings, **changed)


def _column_value(session: Session, name: str, value: Any) -> Any:
    """Validate a setting and return the value to store in its column."""
    if limit := {"max_hops": MAX_HOPS, "max_attempts": MAX_ATTEMPTS}.get(name):
        if value is not None and not 1 <= value <= limit:
            raise ValidationFailed.at(f"/{name}", f"must be between 1 and {limit}")
        return value
    if name == "backoff":
        return _dump_backoff(session, value)
    if name == "keep_payload_seconds":
        if not 0 <= value <= MAX_KEEP_PAYLOAD_SECONDS:
            raise ValidationFailed.at(
                f"/{name}", f"must be between 0 and {MAX_KEEP_PAYLOAD_SECONDS} seconds (365 days)"
            )
        return value
    return OnQuarantine(value).value


def _dump_backoff(session: Session, backoff: Mapping[str, float] | None) -> str | None:
    """Validate a backoff and return the text to store."""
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
    return json.dumps({"base_seconds": float(base), "max_seconds": float(maximum)})


_SETTING_NAMES = (
    "on_quarantine",
    "max_hops",
    "keep_payload_seconds",
    "max_attempts",
    "backoff",
)


def _find_settings(
    session: Session, admin: AdminCaller, slug: str, *, locked: bool = False
) -> ProjectSettings:
    if not SLUG.fullmatch(slug):  # No project can have this slug.
        raise NotFound
    query = _SETTINGS.select().where(
        models.accounts.Project.tenant_id == admin.tenant_id, models.accounts.Project.slug == slug
    )
    return _SETTINGS.one(session, query.with_for_update() if locked else query)
