"""Disable, enable and remove clients, and stop what they leave behind in each feature.

Every process applies a status change within one second.
"""

from __future__ import annotations

from collections.abc import Mapping

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import get_client, removed_error, revoke_access, save_client_status
from restante.audit.entries import Action
from restante.bulk.jobs import insert_job
from restante.callbacks.registration.manage import remove_agent_callbacks
from restante.coordination.offboarding import release_rooms
from restante.inbox.state.offboarding import close_inbox
from restante.lifecycle import RECIPIENT_REMOVED
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.bulk import BulkAction
from restante.permissions.roles import Permission
from restante.schedules.offboarding import pause_schedules, pause_schedules_to

_ACTIONS: Mapping[tuple[PrincipalKind, ClientStatus], Action] = {
    (PrincipalKind.AGENT, ClientStatus.ACTIVE): Action.AGENT_ENABLE,
    (PrincipalKind.AGENT, ClientStatus.DISABLED): Action.AGENT_DISABLE,
    (PrincipalKind.AGENT, ClientStatus.REMOVED): Action.AGENT_REMOVE,
    (PrincipalKind.SERVICE, ClientStatus.ACTIVE): Action.SERVICE_ENABLE,
    (PrincipalKind.SERVICE, ClientStatus.DISABLED): Action.SERVICE_DISABLE,
    (PrincipalKind.SERVICE, ClientStatus.REMOVED): Action.SERVICE_REMOVE,
}


def set_status(
    session: Session,
    admin: AdminCaller,
    kind: PrincipalKind,
    public_id: str,
    status: ClientStatus,
    *,
    reason: str | None = None,
) -> Client:
    """Enable, disable or remove a client, and return it.

    Disabling and removal pause the client's schedules, and enabling does not resume them. Removal
    also revokes its credentials, ends its grants, webhooks and room memberships, and starts a job
    that cancels an agent's events, and pauses the schedules that send to it. Its name stays taken,
    because events refer to it. If the client already has the status, nothing is changed or audited.

    Raises:
        NotFound: The client does not exist, or it is removed and `status` is another status.
    """
    admin.require(Permission.AGENTS_WRITE)
    client = get_client(session, admin.tenant_id, kind, public_id, locked=True)
    if client.status is status:
        return client
    if client.status is ClientStatus.REMOVED:
        raise removed_error(kind)
    removes_agent = status is ClientStatus.REMOVED and kind is PrincipalKind.AGENT
    if removes_agent and close_inbox(session, client.id):
        insert_job(session, admin, BulkAction.CANCEL, RECIPIENT_REMOVED, agent_id=client.id)
    save_client_status(session, client, status)
    if status is not ClientStatus.ACTIVE:
        pause_schedules(session, admin, client.public_id)
    if removes_agent:
        pause_schedules_to(session, admin, client)
    if status is ClientStatus.REMOVED:
        release_rooms(session, admin.tenant_id, client.id, client.public_id)
        remove_agent_callbacks(session, admin.tenant_id, client.id)
        revoke_access(session, client)
    action = _ACTIONS[kind, status]
    audit_reason = client.name if reason is None else f"{client.name}: {reason}"
    admin.record(session, action, client.public_id, reason=audit_reason)
    return client
