"""Projects: the labels that scopes are written for."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, NamedTuple

from sqlalchemy import Select, bindparam, insert, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.accounts.names import check_slug
from restante.accounts.operators import Administrator
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, Entry, Origin
from restante.errors import NotFound, RecipientRefused, ValidationFailed
from restante.permissions.principal import Project
from restante.permissions.roles import Right
from restante.permissions.scopes import SLUG, Verb
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id, encode_id, new_id
from restante.storage.mysql.statements import Statement
from restante.storage.tables.accounts import granted_scope, principal, project, tenant
from restante.storage.transaction import Repeat

# MERGED restante/identity/projects


class TenantProjectRow(NamedTuple):
    """A project of a tenant."""

    project_id: bytes
    slug: str
    on_quarantine: str


def create_project(
    session: Session, tenant_id: bytes, slug: str, *, by: Origin = IN_PROCESS
) -> Project:
    """A new project of the tenant; ValidationFailed where the slug is taken."""
    check_slug(slug)
    if slug in projects_of(session, tenant_id):
        raise ValidationFailed.at("/slug", f"the tenant has a project {slug!r} already")
    made = Project(new_id(), slug)
    try:
        session.connection().execute(
            insert(project).values(
                project_id=made.id, tenant_id=tenant_id, slug=slug, created_at=database_now(session)
            )
        )
    except IntegrityError:
        raise Repeat from None  # somebody else's, made meanwhile: the repeat finds it
    mark_projects_changed(session, tenant_id)
    target = encode_id(Prefix.PROJECT, made.id)
    record(session, Entry(tenant_id, by, Action.PROJECT_CREATE, target, reason=slug))
    return made


def projects_of(session: Session, tenant_id: bytes) -> dict[str, Project]:
    """All projects of the tenant, by slug."""
    rows = _OF_TENANT.rows(session, {"tenant": tenant_id})
    return {
        row.slug: Project(row.project_id, row.slug, row.on_quarantine == "hold") for row in rows
    }


def mark_projects_changed(session: Session, tenant_id: bytes) -> None:
    """Make every process reload the tenant's projects. Call it in the transaction of the change."""
    # Not a counter, which would repeat its values after a backup is restored.
    session.connection().execute(
        update(tenant).where(tenant.c.tenant_id == tenant_id).values(projects_revision=new_id())
    )


def projects_revision(session: Session, tenant_id: bytes) -> bytes | None:
    """Return the id of the last change to the tenant's projects, or None if none is recorded."""
    query = select(tenant.c.projects_revision).where(tenant.c.tenant_id == tenant_id)
    revision: bytes | None = session.connection().execute(query).scalar()
    return revision


_OF_TENANT = Statement(
    select(project.c.project_id, project.c.slug, project.c.on_quarantine).where(
        project.c.tenant_id == bindparam("tenant")
    ),
    TenantProjectRow,
)


# MERGED restante/inbox/escalation_policy
# What projects say of events that nobody has read for too long.


@dataclass(frozen=True, slots=True)
class Policy:
    """What a project says of what is unread. Without an agent it is told to the operators."""

    tenant_id: bytes
    project_id: bytes
    slug: str
    after: timedelta
    agent_id: bytes | None


def policies(session: Session) -> list[Policy]:
    """Of all projects that have one."""
    rows = session.connection().execute(
        select(project)
        .where(project.c.unread_after_seconds.is_not(None))
        .order_by(project.c.project_id)
    )
    return [
        Policy(
            row.tenant_id,
            row.project_id,
            row.slug,
            timedelta(seconds=row.unread_after_seconds),
            row.unread_escalate_to,
        )
        for row in rows
    ]


def holds(session: Session, tenant_id: bytes, agent_id: bytes, slug: str) -> bool:
    """Whether this is an agent of the tenant, not removed, that may read or claim in the project."""
    enough = [f"agent:{s}:{verb}" for s in (slug, "*") for verb in (Verb.READ, Verb.CLAIM)]
    found = session.connection().execute(
        select(principal.c.principal_id)
        .join(granted_scope, granted_scope.c.principal_id == principal.c.principal_id)
        .where(
            principal.c.principal_id == agent_id,
            principal.c.tenant_id == tenant_id,
            principal.c.kind == "agent",
            principal.c.status != "removed",
            granted_scope.c.scope.in_(enough),
        )
        .limit(1)
    )
    return found.first() is not None


# MERGED restante/identity/project_settings
# The projects of a tenant as administrators see and set them.


class OnQuarantine(StrEnum):
    """What becomes of an ordering key whose head goes into quarantine (contract 2.6)."""

    SKIP = "skip"
    HOLD = "hold"


OPERATORS = "operators"
MOST_UNREAD_SECONDS = 30 * 86_400


@dataclass(frozen=True, slots=True)
class ProjectSettings:
    """A project as it is set. `created_at`: UTC.

    What nobody has read for `unread_after_seconds` (None: for however long) is told to
    `unread_escalate_to`: an agent, `agt_…`, or `operators`.
    """

    id: bytes
    slug: str
    on_quarantine: OnQuarantine
    unread_after_seconds: int | None
    unread_escalate_to: str
    created_at: datetime

    @property
    def public_id(self) -> str:
        """`prj_…`."""
        return encode_id(Prefix.PROJECT, self.id)


@dataclass(frozen=True, slots=True)
class ProjectPage:
    """By slug; the token of what comes after them, None: nothing."""

    projects: Sequence[ProjectSettings]
    next_page_token: str | None


def add_project(session: Session, who: Administrator, slug: str) -> ProjectSettings:
    """A new project. Raises ValidationFailed and what `Administrator.require` does."""
    who.require(Right.AGENTS_WRITE)
    create_project(session, who.tenant_id, slug, by=who.by)
    return _find(session, who, slug)


def read_project(
    session: Session, who: Administrator, slug: str, *, locked: bool = False
) -> ProjectSettings:
    """The project of that slug; `locked`: nobody else changes it now.

    Raises NotFound and what `Administrator.require` does.
    """
    who.require(Right.AGENTS_READ)
    return _find(session, who, slug, _ROWS.with_for_update() if locked else _ROWS)


def list_projects(
    session: Session, who: Administrator, *, limit: int, token: str | None = None
) -> ProjectPage:
    """So many at most. Raises PageTokenInvalid and what `Administrator.require` does."""
    who.require(Right.AGENTS_READ)
    of = ("projects", who.tenant_id.hex())
    after = pagination.take(session, of, token)
    query = _ROWS.where(project.c.tenant_id == who.tenant_id, project.c.slug > (after or ""))
    rows = session.connection().execute(query.order_by(project.c.slug).limit(limit + 1)).all()
    shown, more = pagination.cut(session, of, rows, limit, lambda row: row.slug)
    return ProjectPage(list(map(_settings, shown)), more)


def change_project(
    session: Session, who: Administrator, slug: str, changes: Mapping[str, Any]
) -> ProjectSettings:
    """Set `on_quarantine`, `unread_after_seconds`, `unread_escalate_to`, those named.

    A key that is held already stays held until its head is redriven or discarded. Raises NotFound,
    ValidationFailed, RecipientRefused (an agent that is not the tenant's, is removed or has not the
    project: alike) and what `Administrator.require` does. What is as it was is no change, and no entry
    of the audit.
    """
    who.require(Right.AGENTS_WRITE)
    if not changes:
        raise ValidationFailed.at("", f"names nothing to change; give {' or '.join(_SET)}")
    found = _find(session, who, slug, _ROWS.with_for_update())
    changed = {name: changes[name] for name in _SET if name in changes}
    changed = {name: value for name, value in changed.items() if value != getattr(found, name)}
    if not changed:
        return found
    session.connection().execute(
        update(project)
        .where(project.c.project_id == found.id)
        .values(
            {name: _column(session, who, found, name, value) for name, value in changed.items()}
        )
    )
    mark_projects_changed(session, who.tenant_id)
    told = (f"{name} {'null' if value is None else value}" for name, value in changed.items())
    reason = f"{slug}: {', '.join(told)}"
    record(
        session,
        Entry(who.tenant_id, who.by, Action.PROJECT_UPDATE, found.public_id, reason=reason),
    )
    return replace(found, **changed)


def _column(
    session: Session, who: Administrator, found: ProjectSettings, name: str, value: Any
) -> Any:
    """What is kept of a setting."""
    if name == "unread_after_seconds":
        if value is not None and not 1 <= value <= MOST_UNREAD_SECONDS:
            raise ValidationFailed.at(
                f"/{name}", f"must be 1 to {MOST_UNREAD_SECONDS}, or null for no limit"
            )
        return value
    if name != "unread_escalate_to":
        return OnQuarantine(value).value
    if value == OPERATORS:
        return None
    agent_id = decode_id(Prefix.AGENT, value)
    if agent_id is None or not holds(session, who.tenant_id, agent_id, found.slug):
        raise RecipientRefused(recipients=[value])
    return agent_id


_SET = ("on_quarantine", "unread_after_seconds", "unread_escalate_to")
_ROWS = select(
    project.c.project_id,
    project.c.slug,
    project.c.on_quarantine,
    project.c.unread_after_seconds,
    project.c.unread_escalate_to,
    project.c.created_at,
)


def _find(
    session: Session, who: Administrator, slug: str, rows: Select[Any] = _ROWS
) -> ProjectSettings:
    if not SLUG.fullmatch(slug):  # it is nobody's
        raise NotFound
    query = rows.where(project.c.tenant_id == who.tenant_id, project.c.slug == slug)
    row = session.connection().execute(query).one_or_none()
    if row is None:
        raise NotFound
    return _settings(row)


def _settings(row: Any) -> ProjectSettings:
    told = row.unread_escalate_to
    return ProjectSettings(
        row.project_id,
        row.slug,
        OnQuarantine(row.on_quarantine),
        row.unread_after_seconds,
        OPERATORS if told is None else encode_id(Prefix.AGENT, told),
        row.created_at,
    )
