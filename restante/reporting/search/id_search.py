"""Find the resource that a public id names, or the resource that it belongs to."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from sqlalchemy import select
from sqlalchemy.orm import QueryableAttribute, Session

from restante.accounts.admin import AdminCaller
from restante.errors import NotFound
from restante.ids import Prefix, encode_id
from restante.inbox.events.lookup import (
    StoredRow,
    get_tenant_event,
)
from restante.models.a2a import A2AMessage, A2ATask
from restante.models.accounts import Client, PrincipalKind, Project, Tenant
from restante.models.audit import AuditEntry
from restante.models.auth import Credential
from restante.models.bulk import BulkJob
from restante.models.callbacks import Callback, CallbackAttempt, CallbackSecret
from restante.models.coordination import Assignment
from restante.models.inbox import ArchivedEvent, Inbox, InboxEvent, ScheduledEvent
from restante.models.members import Member, MemberSession, Passkey
from restante.models.schedules import Schedule
from restante.models.sources import Source, SourceSecret
from restante.models.types import AnySelect
from restante.permissions.roles import Permission


class Location(NamedTuple):
    """A resource that has a page. `id` is its public id, or a project's slug."""

    prefix: Prefix
    id: str


class _Lookup(NamedTuple):
    """A query for the resource with a page, and the columns that select the row and its tenant."""

    prefix: Prefix
    query: AnySelect
    key: QueryableAttribute[Any]
    tenant: QueryableAttribute[Any]


def _lookup(
    prefix: Prefix, own: QueryableAttribute[Any], part: QueryableAttribute[Any] | None = None
) -> _Lookup:
    """Look up a resource by its id column `own`, or by the id column of one of its parts."""
    query = select(own)
    if part is not None:
        query = query.join(part.table, part.table.c[own.name] == own)
    if own.table is Client.__table__:
        kind = PrincipalKind.AGENT if prefix is Prefix.AGENT else PrincipalKind.SERVICE
        query = query.where(Client.kind == kind.value)
    tenant_id = AuditEntry.chain_id if prefix is Prefix.AUDIT else own.table.c.tenant_id
    return _Lookup(prefix, query, own if part is None else part, tenant_id)


_OWN_IDS = {
    Prefix.TENANT: Tenant.tenant_id,
    Prefix.AGENT: Client.principal_id,
    Prefix.SERVICE: Client.principal_id,
    Prefix.CALLBACK: Callback.callback_id,
    Prefix.SOURCE: Source.source_id,
    Prefix.MEMBER: Member.member_id,
    Prefix.ASSIGNMENT: Assignment.assignment_id,
    Prefix.SCHEDULE: Schedule.schedule_id,
    Prefix.JOB: BulkJob.job_id,
    Prefix.AUDIT: AuditEntry.entry_id,
}
_TASK = _Lookup(
    Prefix.EVENT,
    select(A2AMessage.event_id)
    .join(A2ATask, A2ATask.task_id == A2AMessage.task_id)
    .order_by(A2AMessage.event_id.desc()),
    A2ATask.task_id,
    A2ATask.tenant_id,
)
_LOOKUPS: dict[Prefix, Sequence[_Lookup]] = {
    **{prefix: [_lookup(prefix, column)] for prefix, column in _OWN_IDS.items()},
    Prefix.PROJECT: [
        _Lookup(Prefix.PROJECT, select(Project.slug), Project.project_id, Project.tenant_id)
    ],
    Prefix.KEY: [
        *(
            _lookup(prefix, Client.principal_id, Credential.credential_id)
            for prefix in (Prefix.AGENT, Prefix.SERVICE)
        ),
        _lookup(Prefix.SOURCE, Source.source_id, SourceSecret.secret_id),
        _lookup(Prefix.CALLBACK, Callback.callback_id, CallbackSecret.secret_id),
    ],
    Prefix.ATTEMPT: [
        _Lookup(
            Prefix.ATTEMPT,
            select(CallbackAttempt.attempt_id).join(
                Callback, Callback.callback_id == CallbackAttempt.callback_id
            ),
            CallbackAttempt.attempt_id,
            Callback.tenant_id,
        )
    ],
    Prefix.SESSION: [_lookup(Prefix.MEMBER, Member.member_id, MemberSession.session_id)],
    Prefix.PASSKEY: [_lookup(Prefix.MEMBER, Member.member_id, Passkey.passkey_id)],
    Prefix.TASK: [_TASK],
    Prefix.CONTEXT: [_TASK],  # A context that the server created has the id of its first task.
}


def locate(session: Session, admin: AdminCaller, prefix: Prefix, raw_id: bytes) -> Location | None:
    """Return the tenant's resource with this id, or None. Another tenant's id is unknown.

    A credential leads to its owner, a session or passkey to its member, and an A2A task to its
    latest event. The caller must check that the administrator may open the resource.
    """
    admin.require(Permission.EVENTS_READ)
    if prefix is Prefix.EVENT:
        with suppress(NotFound):
            get_tenant_event(session, admin.tenant_id, raw_id, StoredRow)
            return Location(prefix, encode_id(prefix, raw_id))
    for lookup in _LOOKUPS.get(prefix, ()):
        query = lookup.query.where(lookup.key == raw_id, lookup.tenant == admin.tenant_id)
        if (found := session.scalar(query.limit(1))) is not None:
            is_slug = isinstance(found, str)
            return Location(lookup.prefix, found if is_slug else encode_id(lookup.prefix, found))
    return None


def complete_event_id(
    session: Session, admin: AdminCaller, digits: str, *, limit: int
) -> list[str]:
    """Return the public ids of up to `limit` events whose id starts with 12 to 32 hex digits.

    The first 12 digits are the time in milliseconds, so few events of any tenant share them.
    """
    admin.require(Permission.EVENTS_READ)
    first, last = (bytes.fromhex(digits.ljust(32, padding)) for padding in "0f")
    found: set[bytes] = set()
    for table in (ScheduledEvent.__table__, InboxEvent.__table__, ArchivedEvent.__table__):
        owner = select(Inbox.tenant_id).where(Inbox.recipient_id == table.c.recipient_id)
        query = select(table.c.event_id).where(
            table.c.event_id.between(first, last),
            owner.scalar_subquery() == admin.tenant_id,
        )
        found.update(session.scalars(query.order_by(table.c.event_id).limit(limit)))
    return [encode_id(Prefix.EVENT, event_id) for event_id in sorted(found)[:limit]]
