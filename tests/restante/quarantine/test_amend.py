"""Test the job that amends a quarantined event."""

from __future__ import annotations

from dataclasses import replace

import pytest
from sqlalchemy import select, update

from restante.bulk import jobs
from restante.lifecycle import State
from restante.models.accounts import Tenant
from restante.models.bulk import BulkAction, BulkJob
from restante.models.inbox import Inbox
from restante.models.members import Role
from restante.permissions.roles import PermissionDenied
from restante.quarantine.amend import AssignmentNotAmendable, amend
from restante.quarantine.redrive import DEDUP_HORIZON
from tests.restante.coordination.assignments import assign
from tests.restante.quarantine.factories import (
    admin_of,
    order,
    poison,
    read,
    start,
    work_off,
)
from tests.restante.snapshot import unchanged
from tests.support.factories import AgentInbox


def amendment(event_id: bytes, **members) -> jobs.BulkRequest:
    return order([event_id], BulkAction.AMEND, amended_payload=b'{"currency":"EUR"}', **members)


@pytest.mark.parametrize("cancelled", [False, True])
def test_job_deletes_its_payload_when_it_ends(inbox: AgentInbox, *, cancelled: bool) -> None:
    (event_id,) = poison(inbox, 1)
    job_id = start(inbox, amendment(event_id))
    if cancelled:
        inbox.run(lambda s: jobs.cancel_job(s, admin_of(inbox.tenant), job_id))
    work_off(inbox)
    assert inbox.state(event_id) is (State.QUARANTINED if cancelled else State.CANCELLED)
    query = select(BulkJob.amended_payload).where(BulkJob.job_id == job_id)
    assert inbox.run(lambda s: s.scalars(query).one()) is None


def test_amending_out_of_order_needs_force(inbox: AgentInbox) -> None:
    first = inbox.publish(ordering_key="k").event_id
    inbox.publish(ordering_key="k")
    inbox.reject(inbox.take_one())
    inbox.ack(inbox.take_one())
    for force in (False, True):
        wanted = amendment(first, force=force)
        result = inbox.run(lambda s, w=wanted: jobs.preview_job(s, admin_of(inbox.tenant), w))
        assert (result.matched, result.later_settled, result.total) == (1, 1, int(force))
        job_id = start(inbox, wanted)
        work_off(inbox)
        assert (read(inbox, job_id).total, read(inbox, job_id).done) == (force, force)
        assert inbox.state(first) is (State.CANCELLED if force else State.QUARANTINED)


def test_event_that_became_out_of_order_is_skipped(inbox: AgentInbox) -> None:
    first = inbox.publish(ordering_key="k").event_id
    inbox.publish(ordering_key="k")
    inbox.reject(inbox.take_one())
    job_id = start(inbox, amendment(first))
    inbox.ack(inbox.take_one())
    work_off(inbox)
    assert (read(inbox, job_id).done, read(inbox, job_id).skipped) == (0, 1)
    assert inbox.state(first) is State.QUARANTINED


def test_amending_beyond_dedup_horizon_needs_force(inbox: AgentInbox) -> None:
    (event_id,) = poison(inbox, 1)
    moved = update(Inbox).where(Inbox.recipient_id == inbox.id).values(head=DEDUP_HORIZON + 2)
    inbox.run(lambda s: s.execute(moved))
    for force in (False, True):
        wanted = amendment(event_id, force=force)
        result = inbox.run(lambda s, w=wanted: jobs.preview_job(s, admin_of(inbox.tenant), w))
        assert (result.beyond_dedup_horizon, result.total) == (1, int(force))


def test_caller_cannot_overwrite_values_redacted_for_them(inbox: AgentInbox) -> None:
    ids = poison(inbox, 1)
    ruled = update(Tenant).where(Tenant.tenant_id == inbox.tenant.id)
    ruled = ruled.values(redacted_paths=["/customer/iban"])
    inbox.run(lambda s: s.execute(ruled))
    member = replace(admin_of(inbox.tenant), role=Role.OPERATOR)
    for verb in (jobs.preview_job, jobs.start_job):
        with unchanged(inbox.database), pytest.raises(PermissionDenied, match="Ask a tenant admin"):
            inbox.run(lambda s, v=verb: v(s, member, amendment(ids[0])))
    assert read(inbox, start(inbox, amendment(ids[0]))).total == 1


def test_event_of_an_assignment_cannot_be_amended(inbox: AgentInbox) -> None:
    assign(inbox.tenant, inbox)
    event, actor = inbox.take_one(), admin_of(inbox.tenant).audit.actor
    inbox.reject(event)
    with unchanged(inbox.database), pytest.raises(AssignmentNotAmendable):
        inbox.run(lambda s: amend(s, inbox.tenant.id, event.id, b"{}", by=actor, reason="fix"))
