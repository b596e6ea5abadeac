"""Find a tenant's agents, services and other named resources by a part of their name."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, func, or_, select
from sqlalchemy.orm import QueryableAttribute, Session

from restante.accounts.admin import AdminCaller
from restante.accounts.projects import load_projects
from restante.ids import Prefix, encode_id
from restante.models.accounts import Client, PrincipalKind
from restante.models.members import Member
from restante.models.schedules import Schedule
from restante.models.sources import Source
from restante.permissions.roles import Permission
from restante.reporting.search.search_terms import rank_matches
from restante.storage.text import contains_text


class NamedResource(NamedTuple):
    """A resource that was found. `id` is its public id, or a project's slug."""

    id: str
    name: str


@dataclass(frozen=True, eq=False, slots=True)
class _NameColumns:
    """Where one kind of resource is stored. The first of `names` is displayed."""

    permission: Permission
    id: QueryableAttribute[Any]
    names: tuple[QueryableAttribute[Any], ...]
    conditions: tuple[ColumnElement[bool], ...] = ()


def _clients(kind: PrincipalKind) -> _NameColumns:
    is_kind = Client.kind == kind.value
    return _NameColumns(Permission.AGENTS_READ, Client.principal_id, (Client.name,), (is_kind,))


_COLUMNS = {
    Prefix.AGENT: _clients(PrincipalKind.AGENT),
    Prefix.SERVICE: _clients(PrincipalKind.SERVICE),
    Prefix.SOURCE: _NameColumns(Permission.SOURCES_READ, Source.source_id, (Source.name,)),
    Prefix.SCHEDULE: _NameColumns(
        Permission.SCHEDULES_READ, Schedule.schedule_id, (Schedule.name,)
    ),
    Prefix.MEMBER: _NameColumns(
        Permission.MEMBERS_READ, Member.member_id, (Member.email, Member.name)
    ),
}


def search_by_name(
    session: Session, admin: AdminCaller, prefix: Prefix, text: str, *, limit: int
) -> list[NamedResource]:
    """Return up to `limit` resources of one kind whose name contains `text`, closest first.

    Raises:
        PermissionDenied: The administrator may not read this kind of resource.
    """
    if prefix is Prefix.PROJECT:
        admin.require(Permission.AGENTS_READ)
        slugs = rank_matches(text, load_projects(session, admin.tenant_id))
        return [NamedResource(slug, slug) for slug in slugs[:limit]]
    columns = _COLUMNS[prefix]
    admin.require(columns.permission)
    name = columns.names[0]
    rows = session.execute(
        select(columns.id, name)
        .where(
            name.table.c.tenant_id == admin.tenant_id,
            or_(*(contains_text(column, text) for column in columns.names)),
            *columns.conditions,
        )
        .order_by(func.length(name), name)
        .limit(limit)
    )
    return [NamedResource(encode_id(prefix, raw_id), found) for raw_id, found in rows]


def list_agent_names(session: Session, admin: AdminCaller, *, limit: int) -> list[str]:
    """Return the names of the tenant's first `limit` agents in alphabetical order."""
    admin.require(Permission.AGENTS_READ)
    query = select(Client.name).filter_by(tenant_id=admin.tenant_id, kind=PrincipalKind.AGENT.value)
    return list(session.scalars(query.order_by(Client.name).limit(limit)))
