"""Helpers that create quarantined events and run triage jobs."""

from __future__ import annotations

from restante.accounts.operators import Administrator
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.inbox.failures import Failure
from restante.permissions.scopes import TenantScope
from restante.quarantine import jobs
from restante.quarantine.jobs import TriageAction, TriageRequest
from restante.quarantine.selection import FailureFilter
from testkit.factories import Mailbox, Tenant
from tests.support.jobs import make_job

BOTH = frozenset({TenantScope.QUARANTINE_READ, TenantScope.QUARANTINE_WRITE})
EVERYTHING = FailureFilter()


def admin_of(tenant: Tenant, scopes: frozenset = BOTH) -> Administrator:
    by = AuditContext(Actor(ActorKind.SERVICE, tenant.service.public_id))
    return Administrator(tenant.id, by, scopes=scopes)


def poison(mail: Mailbox, count: int, *, message: str = "bad 1", **members) -> list[bytes]:
    """Create events that have exhausted their attempts, in sequence order."""
    ids = [mail.publish(max_attempts=1, **members).event_id for _ in range(count)]
    while taken := mail.take():
        for event in taken:
            mail.release(event, delay=0, error=Failure("boom", message))
    return ids


def order(chosen, action: TriageAction = TriageAction.REDRIVE, **members) -> TriageRequest:
    return TriageRequest(action=action, chosen=chosen, reason="the disk is larger now", **members)


def start(mail: Mailbox, wanted: TriageRequest) -> bytes:
    return mail.run(lambda s: jobs.start_job(s, admin_of(mail.tenant), wanted))


def read(mail: Mailbox, job_id: bytes) -> jobs.TriageJob:
    return mail.run(lambda s: jobs.read_job(s, admin_of(mail.tenant), job_id))


def work_off(mail: Mailbox) -> int:
    """Run triage jobs until none is due."""
    worker, did = make_job("triage", mail.database), 0
    while (done := worker.run_once()).get("more"):
        did += done["events"]
    return did
