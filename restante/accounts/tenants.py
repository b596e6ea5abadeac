"""Tenants: the boundary that nothing crosses."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy import Select, func, insert, literal, select, update
from sqlalchemy.orm import Session

from restante.accounts.clients import BY_STATUS
from restante.accounts.names import check_name
from restante.accounts.operators import Administrator, Operator
from restante.accounts.origins import check_origins
from restante.accounts.redaction import check_rules
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, Entry, Origin
from restante.errors import NotFound, ValidationFailed
from restante.permissions.roles import Right, may, require
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id, encode_id, new_id, not_self_test
from restante.storage.tables.accounts import principal, project, tenant

# MERGED restante/identity/tenants


@dataclass(frozen=True, slots=True)
class Tenant:
    """A tenant; `require_signatures`: its agents must sign what changes something."""

    id: bytes
    name: str
    require_signatures: bool


def create_tenant(
    session: Session, name: str, *, require_signatures: bool, by: Origin = IN_PROCESS
) -> Tenant:
    """A new tenant; ValidationFailed where the name is taken."""
    check_name(name)
    if _find(session, name) is not None:
        raise ValidationFailed.at("/name", f"a tenant named {name!r} exists already")
    made = Tenant(new_id(), name, require_signatures)
    session.connection().execute(
        insert(tenant).values(
            tenant_id=made.id,
            name=name,
            require_signatures=require_signatures,
            created_at=database_now(session),
        )
    )
    target, signed = (
        encode_id(Prefix.TENANT, made.id),
        "" if require_signatures else ", unsigned ok",
    )
    record(session, Entry(None, by, Action.TENANT_CREATE, target, reason=f"{name}{signed}"))
    return made


def find_tenant(session: Session, text: str) -> Tenant:
    """The tenant of that id or name; NotFound where there is none."""
    found = _find(session, text)
    if found is None:
        raise NotFound(f"There is no tenant with the id or name {text!r}.")
    return found


def _find(session: Session, text: str) -> Tenant | None:
    raw = decode_id(Prefix.TENANT, text)
    named = tenant.c.tenant_id == raw if raw else tenant.c.name == text
    row = (
        session.connection()
        .execute(
            select(tenant.c.tenant_id, tenant.c.name, tenant.c.require_signatures).where(named)
        )
        .one_or_none()
    )
    # utf8mb4_bin compares without spaces at the end
    return Tenant(*row) if row and (raw or row.name == text) else None


# MERGED restante/identity/tenant_list
# Tenants as the platform sees them: which there are and how large, never what is in them.

MOST = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class TenantLine:
    """A tenant and how many it has of each; what is removed counts no more."""

    tenant_id: str
    name: str
    require_signatures: bool
    created_at: datetime
    projects: int
    agents: int
    services: int


def list_tenants(
    session: Session, operator: Operator, *, limit: int, token: str | None = None
) -> tuple[list[TenantLine], str | None]:
    """By name → (tenants, next page token); agents and services are counted to MOST + 1.

    Raises RightMissing, PageTokenInvalid.
    """
    require(operator.role, Right.TENANTS_READ)
    return all_tenants(session, limit=limit, token=token, most=MOST + 1)


def all_tenants(
    session: Session, *, limit: int, token: str | None = None, most: int | None = None
) -> tuple[list[TenantLine], str | None]:
    """The same for whoever has the database itself. Raises PageTokenInvalid."""
    of = ("tenants",)
    after = pagination.take(session, of, token)
    asked = select(
        tenant.c.tenant_id, tenant.c.name, tenant.c.require_signatures, tenant.c.created_at
    ).where(not_self_test(tenant.c.tenant_id))
    if after is not None:
        asked = asked.where(tenant.c.name > after)
    connection = session.connection()
    rows = connection.execute(asked.order_by(tenant.c.name).limit(limit + 1)).all()
    shown, more = pagination.cut(session, of, rows, limit, lambda row: row.name)
    ids = [row.tenant_id for row in shown]
    projects = connection.execute(
        select(project.c.tenant_id, func.count().label("many"))
        .where(project.c.tenant_id.in_(ids))
        .group_by(project.c.tenant_id)
    )
    of_projects = {row.tenant_id: row.many for row in projects}
    return [
        TenantLine(
            tenant_id=encode_id(Prefix.TENANT, row.tenant_id),
            name=row.name,
            require_signatures=row.require_signatures,
            created_at=row.created_at,
            projects=of_projects.get(row.tenant_id, 0),
            agents=_count(session, row.tenant_id, "agent", most),
            services=_count(session, row.tenant_id, "service", most),
        )
        for row in shown
    ], more


def _count(session: Session, tenant_id: bytes, kind: str, most: int | None) -> int:
    there = (
        select(literal(1).label("one"))
        .with_hint(principal, BY_STATUS, "mysql")
        .where(
            principal.c.tenant_id == tenant_id,
            principal.c.kind == kind,
            principal.c.status != "removed",
        )
        .limit(most)
    )
    return (
        session.connection()
        .execute(select(func.count()).select_from(there.subquery()))
        .scalar_one()
    )


def open_tenant(
    session: Session, operator: Operator, name: str, *, require_signatures: bool, by: Origin
) -> Tenant:
    """A new tenant, by an operator of the platform. Raises RightMissing, ValidationFailed for its name."""
    require(operator.role, Right.TENANTS_WRITE)
    return create_tenant(session, name, require_signatures=require_signatures, by=by)


# MERGED restante/identity/tenant_settings
# What a tenant has set for itself: signatures, origins of browsers, how much may wait, what is redacted.

MOST_PENDING = 2**31 - 1
_LISTS = frozenset({"allowed_origins", "redacted_paths"})


@dataclass(frozen=True, slots=True)
class TenantSettings:
    """`allowed_origins`: sorted. `max_pending`: unsettled events of all inboxes; None: no limit.

    `redacted_paths`: sorted; what operators are not shown of payloads (inbox/redaction.py).
    """

    tenant_id: bytes
    name: str
    require_signatures: bool
    allowed_origins: tuple[str, ...]
    max_pending: int | None
    redacted_paths: tuple[str, ...]

    def told(self) -> dict[str, Any]:
        """As JSON has it."""
        return {
            "tenant_id": encode_id(Prefix.TENANT, self.tenant_id),
            "name": self.name,
            "require_signatures": self.require_signatures,
            "allowed_origins": list(self.allowed_origins),
            "max_pending": self.max_pending,
            "redacted_paths": list(self.redacted_paths),
        }


def redacted_for(session: Session, who: Administrator) -> tuple[str, ...]:
    """What he is not shown of his tenant's payloads: nothing is kept from services and administrators."""
    if who.role is None or may(who.role, Right.PAYLOADS_WHOLE):
        return ()
    asked = select(tenant.c.redacted_paths).where(tenant.c.tenant_id == who.tenant_id)
    return tuple(orjson.loads(session.connection().execute(asked).scalar() or "[]"))


def read_settings(session: Session, who: Administrator, *, locked: bool = False) -> TenantSettings:
    """Those of his tenant; `locked`: nobody else changes them now.

    Raises what `Administrator.require` does.
    """
    who.require(Right.SETTINGS_WRITE)
    return _read(session, who, _SETTINGS.with_for_update() if locked else _SETTINGS)


def change_settings(
    session: Session, who: Administrator, changes: Mapping[str, Any]
) -> TenantSettings:
    """Set those named, and leave the others; every process goes by them within a second.

    Raises ValidationFailed and what `Administrator.require` does. What is as it was is no change, and
    no entry of the audit.
    """
    who.require(Right.SETTINGS_WRITE)
    changes = _checked(changes)
    before = _read(session, who, _SETTINGS.with_for_update())
    after = replace(before, **changes)
    changed = [name for name in changes if getattr(after, name) != getattr(before, name)]
    if not changed:
        return before
    row = {name: getattr(after, name) for name in changed}
    for name in _LISTS & row.keys():
        listed = list(getattr(after, name))
        row[name] = orjson.dumps(listed).decode() if listed else None
    session.connection().execute(
        update(tenant).where(tenant.c.tenant_id == who.tenant_id).values(row)
    )
    told = after.told()
    reason = ", ".join(f"{name} {orjson.dumps(told[name]).decode()}" for name in changed)
    entry = Entry(who.tenant_id, who.by, Action.TENANT_UPDATE, told["tenant_id"], reason=reason)
    record(session, entry)
    return after


def _checked(changes: Mapping[str, Any]) -> dict[str, Any]:
    if not changes:
        raise ValidationFailed.at(
            "",
            "names nothing to change; give require_signatures, allowed_origins, max_pending or "
            "redacted_paths",
        )
    checked = dict(changes)
    if "allowed_origins" in checked:
        origins = check_origins(checked["allowed_origins"], pointer="/allowed_origins")
        checked["allowed_origins"] = tuple(sorted(origins))
    if "redacted_paths" in checked:
        checked["redacted_paths"] = check_rules(
            checked["redacted_paths"], pointer="/redacted_paths"
        )
    most = checked.get("max_pending")
    if most is not None and not 1 <= most <= MOST_PENDING:
        raise ValidationFailed.at(
            "/max_pending", f"must be 1 to {MOST_PENDING}, or null for no limit of the tenant's own"
        )
    return checked


def _read(session: Session, who: Administrator, asked: Select[Any]) -> TenantSettings:
    row = session.connection().execute(asked.where(tenant.c.tenant_id == who.tenant_id)).one()
    return TenantSettings(
        tenant_id=row.tenant_id,
        name=row.name,
        require_signatures=bool(row.require_signatures),
        allowed_origins=tuple(orjson.loads(row.allowed_origins or "[]")),
        max_pending=row.max_pending,
        redacted_paths=tuple(orjson.loads(row.redacted_paths or "[]")),
    )


_SETTINGS = select(
    tenant.c.tenant_id,
    tenant.c.name,
    tenant.c.require_signatures,
    tenant.c.allowed_origins,
    tenant.c.max_pending,
    tenant.c.redacted_paths,
)
