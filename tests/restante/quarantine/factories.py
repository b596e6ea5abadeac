"""Helpers that create quarantined events and run bulk jobs."""

from __future__ import annotations

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.bulk import jobs
from restante.bulk.jobs import BulkRequest
from restante.inbox.events.failures import Failure
from restante.models.bulk import BulkAction, BulkJob
from restante.permissions.scopes import TenantScope
from restante.quarantine.selection import FailureFilter
from tests.support.factories import AgentInbox, Tenant
from tests.support.jobs import make_job

BOTH = frozenset({TenantScope.QUARANTINE_READ, TenantScope.QUARANTINE_WRITE})
EVERYTHING = FailureFilter()


def admin_of(tenant: Tenant, scopes: frozenset = BOTH) -> AdminCaller:
    by = AuditContext(Actor(ActorKind.SERVICE, tenant.service.public_id))
    return AdminCaller(tenant.id, by, scopes=scopes)


def poison(inbox: AgentInbox, count: int, *, message: str = "bad 1", **members) -> list[bytes]:
    """Create events that have exhausted their attempts, in sequence order."""
    ids = [inbox.publish(max_attempts=1, **members).event_id for _ in range(count)]
    while taken := inbox.take():
        for event in taken:
            inbox.release(event, delay=0, error=Failure("boom", message))
    return ids


def order(chosen, action: BulkAction = BulkAction.REDRIVE, **members) -> BulkRequest:
    return BulkRequest(action=action, chosen=chosen, reason="the disk is larger now", **members)


def start(inbox: AgentInbox, wanted: BulkRequest) -> bytes:
    return inbox.run(lambda s: jobs.start_job(s, admin_of(inbox.tenant), wanted))


def read(inbox: AgentInbox, job_id: bytes) -> BulkJob:
    return inbox.run(lambda s: jobs.read_job(s, admin_of(inbox.tenant), job_id))


def work_off(inbox: AgentInbox) -> int:
    """Run bulk jobs until none is due."""
    worker, did = make_job("bulk_jobs", inbox.database), 0
    while (done := worker.run_once()).get("more"):
        did += done["events"]
    return did
