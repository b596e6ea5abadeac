"""Helpers that create quarantined events and run bulk jobs."""

from __future__ import annotations

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.bulk import jobs
from restante.bulk.jobs import BulkRequest
from restante.bulk.runner import IDLE_POLL_INTERVAL
from restante.inbox.events.failures import Failure
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import State
from restante.models.bulk import BulkAction, BulkJob, JobState
from restante.permissions.scopes import TenantScope
from tests.support.factories import AgentInbox, Tenant, pass_time
from tests.support.jobs import make_job

BOTH = frozenset({TenantScope.QUARANTINE_READ, TenantScope.QUARANTINE_WRITE})
EVERYTHING = EventFilter()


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


def start_canary_job(inbox: AgentInbox, count: int = 3) -> tuple[bytes, list[bytes]]:
    """Start a job, redrive its canary, and return the job with its events."""
    ids = poison(inbox, count)
    job_id = start(inbox, order(EVERYTHING, canary=True))
    assert work_off(inbox) == 1
    assert [inbox.state(e) for e in ids] == [State.CLAIMABLE] + [State.QUARANTINED] * (count - 1)
    assert (read(inbox, job_id).canary_id, read(inbox, job_id).state) == (ids[0], JobState.RUNNING)
    return job_id, ids


def run_next_check(inbox: AgentInbox) -> None:
    """Run the worker when its next check is due."""
    pass_time(inbox.database, IDLE_POLL_INTERVAL.total_seconds())
    work_off(inbox)


def stop_canary_job(inbox: AgentInbox) -> tuple[bytes, list[bytes]]:
    """Return a job of four events whose canary has failed again."""
    job_id, ids = start_canary_job(inbox, 4)
    inbox.reject(inbox.take_one())
    run_next_check(inbox)
    return job_id, ids
