"""Projects: the labels that scopes are written for."""

from __future__ import annotations

from typing import NamedTuple

from sqlalchemy import bindparam, insert, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.audit.actions import Action
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Entry, Origin
from restante.errors import ValidationFailed
from restante.identity.names import check_slug
from restante.identity.principal import Project
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id, new_id
from restante.storage.statement import Statement
from restante.storage.tables.identity import project, tenant
from restante.storage.transaction import Repeat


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
