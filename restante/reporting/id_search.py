"""Find the resource that a public id names, or the resource that it belongs to."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from sqlalchemy import Column, Select, select

from restante.accounts.operators import Administrator
from restante.errors import NotFound
from restante.inbox.page_size import CONTENT_COLUMNS
from restante.inbox.rows import find_tenant_event
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.session import Session
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.a2a import a2a_message, a2a_task
from restante.storage.tables.accounts import (
    credential,
    operator,
    operator_session,
    passkey,
    principal,
    project,
    tenant,
)
from restante.storage.tables.audit import audit_entry
from restante.storage.tables.auth import signing_key
from restante.storage.tables.coordination import assignment
from restante.storage.tables.inbox import agent_inbox, archived_event, inbox, scheduled_event
from restante.storage.tables.quarantine import triage_job
from restante.storage.tables.schedules import schedule
from restante.storage.tables.sources import source, source_secret
from restante.storage.tables.webhooks import callback, callback_attempt, callback_secret


class Location(NamedTuple):
    """A resource that has a page. `id` is its public id, or a project's slug."""

    prefix: Prefix
    id: str


class _Lookup(NamedTuple):
    """A query for the resource with a page, and the columns that select the row and its tenant."""

    prefix: Prefix
    query: Select[Any]
    key: Column[Any]
    tenant: Column[Any]


def _lookup(prefix: Prefix, own: Column[Any], part: Column[Any] | None = None) -> _Lookup:
    """Look up a resource by its id column `own`, or by the id column of one of its parts."""
    query = select(own)
    if part is not None:
        query = query.join(part.table, part.table.c[own.name] == own)
    if own.table is principal:
        kind = PrincipalKind.AGENT if prefix is Prefix.AGENT else PrincipalKind.SERVICE
        query = query.where(principal.c.kind == kind.value)
    tenant_id = audit_entry.c.chain_id if prefix is Prefix.AUDIT else own.table.c.tenant_id
    return _Lookup(prefix, query, own if part is None else part, tenant_id)


_OWN_IDS = {
    Prefix.TENANT: tenant.c.tenant_id,
    Prefix.AGENT: principal.c.principal_id,
    Prefix.SERVICE: principal.c.principal_id,
    Prefix.CALLBACK: callback.c.callback_id,
    Prefix.SOURCE: source.c.source_id,
    Prefix.OPERATOR: operator.c.operator_id,
    Prefix.ASSIGNMENT: assignment.c.assignment_id,
    Prefix.SCHEDULE: schedule.c.schedule_id,
    Prefix.JOB: triage_job.c.job_id,
    Prefix.AUDIT: audit_entry.c.entry_id,
}
_TASK = _Lookup(
    Prefix.EVENT,
    select(a2a_message.c.event_id)
    .join(a2a_task, a2a_task.c.task_id == a2a_message.c.task_id)
    .order_by(a2a_message.c.event_id.desc()),
    a2a_task.c.task_id,
    a2a_task.c.tenant_id,
)
_LOOKUPS: dict[Prefix, Sequence[_Lookup]] = {
    **{prefix: [_lookup(prefix, column)] for prefix, column in _OWN_IDS.items()},
    Prefix.PROJECT: [
        _Lookup(Prefix.PROJECT, select(project.c.slug), project.c.project_id, project.c.tenant_id)
    ],
    Prefix.KEY: [
        *(
            _lookup(prefix, principal.c.principal_id, key)
            for prefix in (Prefix.AGENT, Prefix.SERVICE)
            for key in (credential.c.credential_id, signing_key.c.key_id)
        ),
        _lookup(Prefix.SOURCE, source.c.source_id, source_secret.c.secret_id),
        _lookup(Prefix.CALLBACK, callback.c.callback_id, callback_secret.c.secret_id),
    ],
    Prefix.ATTEMPT: [
        _Lookup(
            Prefix.ATTEMPT,
            select(callback_attempt.c.attempt_id).join(
                callback, callback.c.callback_id == callback_attempt.c.callback_id
            ),
            callback_attempt.c.attempt_id,
            callback.c.tenant_id,
        )
    ],
    Prefix.SESSION: [
        _lookup(Prefix.OPERATOR, operator.c.operator_id, operator_session.c.session_id)
    ],
    Prefix.PASSKEY: [_lookup(Prefix.OPERATOR, operator.c.operator_id, passkey.c.passkey_id)],
    Prefix.TASK: [_TASK],
    Prefix.CONTEXT: [_TASK],  # A context that the server created has the id of its first task.
}


def locate(
    session: Session, administrator: Administrator, prefix: Prefix, raw_id: bytes
) -> Location | None:
    """Return the tenant's resource with this id, or None. Another tenant's id is unknown.

    A credential leads to its owner, a session or passkey to its member, and an A2A task to its
    latest event. The caller must check that the administrator may open the resource.
    """
    administrator.require(Permission.EVENTS_READ)
    if prefix is Prefix.EVENT:
        with suppress(NotFound):
            find_tenant_event(session, administrator.tenant_id, raw_id, without=CONTENT_COLUMNS)
            return Location(prefix, encode_id(prefix, raw_id))
    for lookup in _LOOKUPS.get(prefix, ()):
        query = lookup.query.where(lookup.key == raw_id, lookup.tenant == administrator.tenant_id)
        if (found := session.scalar(query.limit(1))) is not None:
            is_slug = isinstance(found, str)
            return Location(lookup.prefix, found if is_slug else encode_id(lookup.prefix, found))
    return None


def complete_event_id(
    session: Session, administrator: Administrator, digits: str, *, limit: int
) -> list[str]:
    """Return the public ids of up to `limit` events whose id starts with 12 to 32 hex digits.

    The first 12 digits are the time in milliseconds, so few events of any tenant share them.
    """
    administrator.require(Permission.EVENTS_READ)
    first, last = (bytes.fromhex(digits.ljust(32, padding)) for padding in "0f")
    found: set[bytes] = set()
    for table in (scheduled_event, agent_inbox, archived_event):
        owner = select(inbox.c.tenant_id).where(inbox.c.recipient_id == table.c.recipient_id)
        query = select(table.c.event_id).where(
            table.c.event_id.between(first, last),
            owner.scalar_subquery() == administrator.tenant_id,
        )
        found.update(session.scalars(query.order_by(table.c.event_id).limit(limit)))
    return [encode_id(Prefix.EVENT, event_id) for event_id in sorted(found)[:limit]]
