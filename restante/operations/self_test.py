"""Create and delete the temporary agent with which `restante doctor` tests an installation.

Each run has an agent of its own in a hidden tenant. Its secret exists only in the memory of the
process that created it. If that process is killed, maintenance or a later run deletes the rows.
"""

from __future__ import annotations

from datetime import timedelta

from sqlalchemy import delete, insert, select
from sqlalchemy.orm import Session

from restante.accounts.enrollment import EnrolledClient, add_client_secret
from restante.accounts.grants import add_grants
from restante.ids import expired_self_test, new_id, new_self_test_id
from restante.models import metadata
from restante.models.accounts import Client, PrincipalKind, Project, Tenant
from restante.models.inbox import Inbox, InboxEvent
from restante.models.notifications import Notification
from restante.permissions.scopes import ProjectScope, ScopeAction
from restante.storage.clock import database_now

PROJECT = "doctor"
SCOPES = tuple(ProjectScope(PROJECT, action) for action in (ScopeAction.PUBLISH, ScopeAction.CLAIM))
LIFETIME = timedelta(minutes=5)
INVALID_TOKEN = "d" * 6_000
"""The token that `doctor --url` sends to test a proxy's header limit. Its rejection is not audited."""
_OWNER_COLUMNS = frozenset(
    {"tenant_id", "project_id", "principal_id", "credential_id", "recipient_id", "producer_id"}
)


def create_self_test(session: Session) -> EnrolledClient:
    """Create a hidden agent that may publish to itself and claim in PROJECT."""
    now = database_now(session)
    test_id = new_self_test_id(now + LIFETIME)
    # An account that may not delete fails here, before it has created rows that would stay.
    delete_self_test(session, test_id)
    name = f"doctor-{test_id.hex()}"
    for table, values in (
        (Tenant.__table__, {"name": name, "require_signatures": False, "created_at": now}),
        (Project.__table__, {"project_id": test_id, "slug": PROJECT, "created_at": now}),
        (
            Client.__table__,
            {"principal_id": test_id, "kind": "agent", "name": name, "created_at": now},
        ),
        (Inbox.__table__, {"recipient_id": test_id, "epoch": new_id(), "changed_at": now}),
    ):
        session.execute(insert(table).values({"tenant_id": test_id, **values}))
    add_grants(session, test_id, SCOPES)
    return EnrolledClient(
        test_id, PrincipalKind.AGENT, add_client_secret(session, test_id, credential_id=test_id)[1]
    )


def delete_self_test(session: Session, test_id: bytes) -> None:
    """Delete the rows of a self-test from every table whose primary key starts with one of its ids."""
    # The inbox row comes first in the lock order.
    session.execute(delete(Inbox).where(Inbox.recipient_id == test_id))
    events = session.scalars(select(InboxEvent.event_id).filter_by(recipient_id=test_id)).all()
    notifications = session.scalars(
        select(Notification.notification_id).filter_by(recipient_id=test_id)
    ).all()
    ids = {"event_id": events, "notification_id": notifications} | {
        name: [test_id] for name in _OWNER_COLUMNS
    }
    for table in reversed(metadata.sorted_tables):
        key = next(iter(table.primary_key))
        if ids.get(key.name):
            session.execute(delete(table).where(key.in_(ids[key.name])))


def prune_self_tests(session: Session) -> int:
    """Delete up to 20 self-tests that were interrupted and have expired, and return their number."""
    expired = expired_self_test(Tenant.tenant_id, database_now(session))
    test_ids = session.scalars(select(Tenant.tenant_id).where(expired).limit(20)).all()
    for test_id in test_ids:
        delete_self_test(session, test_id)
    return len(test_ids)
