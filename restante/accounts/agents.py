"""Agents: machine principals, each with exactly one inbox."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import orjson
from sqlalchemy import insert, update
from sqlalchemy.orm import Session

from restante.accounts.clients import Machine, find_lasting
from restante.accounts.enrollment import Enrolled, enrol
from restante.accounts.grants import check_grants
from restante.accounts.operators import Administrator
from restante.accounts.projects import projects_of
from restante.accounts.tenants import MOST_PENDING
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, Entry, Origin
from restante.errors import ValidationFailed
from restante.notifications.notify import ring
from restante.notifications.tailer import waiting
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Right
from restante.storage.clock import database_now
from restante.storage.ids import new_id
from restante.storage.tables.accounts import principal
from restante.storage.tables.inbox import inbox

# MERGED restante/identity/agents

MOST_CAPABILITIES = 100
_CAPABILITY = re.compile(r"[A-Za-z0-9._:/-]{1,128}")


def create_agent(
    session: Session,
    tenant_id: bytes,
    *,
    name: str,
    grants: Sequence[str] = (),
    capabilities: Sequence[str] = (),
    by: Origin = IN_PROCESS,
) -> Enrolled:
    """A new agent of the tenant, with an empty inbox that begins a new epoch.

    Raises ValidationFailed: the name is taken, a grant names no scope or a project that is not there.
    """
    slugs = projects_of(session, tenant_id)
    scopes = check_grants(grants, PrincipalKind.AGENT, slugs=slugs, pointer="/grants")
    made = enrol(
        session,
        tenant_id,
        PrincipalKind.AGENT,
        name=name,
        grants=scopes,
        by=by,
        columns={"capabilities": json.dumps(check_capabilities(capabilities))},
    )
    session.connection().execute(
        insert(inbox).values(
            recipient_id=made.id,
            tenant_id=tenant_id,
            epoch=new_id(),
            changed_at=database_now(session),  # a poller's first pause is short: it has just begun
        )
    )
    return made


def check_capabilities(capabilities: Sequence[str]) -> list[str]:
    """Each once, sorted; ValidationFailed naming the first that cannot be one."""
    for index, text in enumerate(capabilities):
        if not _CAPABILITY.fullmatch(text):
            raise ValidationFailed.at(
                f"/capabilities/{index}", "must be 1 to 128 letters, digits or any of . _ : / -"
            )
    unique = sorted(set(capabilities))
    if len(unique) > MOST_CAPABILITIES:
        raise ValidationFailed.at("/capabilities", f"at most {MOST_CAPABILITIES}")
    return unique


# MERGED restante/identity/agent_settings
# What administrators set of an agent: that it is there, what it can do, how much it may hold, its pause.

MOST_IN_FLIGHT = 1_000_000
_MOST = {"max_in_flight": MOST_IN_FLIGHT, "max_pending": MOST_PENDING}


def add_agent(
    session: Session,
    who: Administrator,
    *,
    name: str,
    grants: Sequence[str] = (),
    capabilities: Sequence[str] = (),
) -> Enrolled:
    """A new agent and its secret. It takes the right to assign grants besides where there are any.

    Raises ValidationFailed and what `Administrator.require` does.
    """
    who.require(Right.AGENTS_WRITE)
    if grants:
        who.require(Right.GRANTS_WRITE)
    return create_agent(
        session,
        who.tenant_id,
        name=name,
        grants=grants,
        capabilities=capabilities,
        by=who.by,
    )


def change_agent(
    session: Session, who: Administrator, public_id: str, changes: Mapping[str, Any]
) -> Machine:
    """Set `capabilities`, `max_in_flight`, `max_pending`, those named; a limit of None is the server's.

    Holds for claims and publications that begin half a second later. What is as it was is no change, and
    no entry of the audit. Raises NotFound, ValidationFailed and what `Administrator.require` does.
    """
    who.require(Right.AGENTS_WRITE)
    wanted = _checked(changes)
    before = find_lasting(session, who.tenant_id, PrincipalKind.AGENT, public_id)
    changed = {name: value for name, value in wanted.items() if value != getattr(before, name)}
    if not changed:
        return before
    told = {name: orjson.dumps(value).decode() for name, value in changed.items()}
    row = {name: told[name] if name == "capabilities" else changed[name] for name in changed}
    _update(session, before, row)
    reason = ", ".join(f"{name} {text}" for name, text in told.items())
    entry = Entry(who.tenant_id, who.by, Action.AGENT_UPDATE, before.public_id, reason=reason)
    record(session, entry)
    return replace(before, **changed)


def pause_agent(
    session: Session, who: Administrator, public_id: str, *, paused: bool = True
) -> Machine:
    """Have its claims answer nothing, or have it go on; what it holds it may settle, its mail is kept.

    When it goes on, its bell rings where something waits. Raises NotFound and what
    `Administrator.require` does.
    """
    who.require(Right.AGENTS_WRITE)
    before = find_lasting(session, who.tenant_id, PrincipalKind.AGENT, public_id)
    if before.paused is paused:
        return before
    _update(session, before, {"paused": paused})
    if not paused:
        projects = projects_of(session, who.tenant_id).values()
        stand = waiting(session, [(before.id, project.id) for project in projects])
        for (recipient_id, project_id), found in stand.items():
            if found.waits:
                ring(session, recipient_id, project_id, head=found.head)
    action = Action.AGENT_PAUSE if paused else Action.AGENT_RESUME
    record(session, Entry(who.tenant_id, who.by, action, before.public_id, reason=before.name))
    return replace(before, paused=paused)


def _checked(changes: Mapping[str, Any]) -> dict[str, Any]:
    if not changes:
        raise ValidationFailed.at(
            "", "names nothing to change; give capabilities, max_in_flight or max_pending"
        )
    checked = dict(changes)
    if "capabilities" in checked:
        checked["capabilities"] = tuple(check_capabilities(checked["capabilities"]))
    for name, most in _MOST.items():
        value = checked.get(name)
        if value is not None and not 1 <= value <= most:
            raise ValidationFailed.at(f"/{name}", f"must be 1 to {most}, or null for the server's")
    return checked


def _update(session: Session, agent: Machine, row: Mapping[str, Any]) -> None:
    session.connection().execute(
        update(principal).where(principal.c.principal_id == agent.id).values(row)
    )
