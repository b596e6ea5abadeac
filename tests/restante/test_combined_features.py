"""Test features in the combinations in which they once failed. `make model` searches for others."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import update

from restante.bulk import jobs, runner
from restante.coordination import assignments
from restante.coordination.rerouting import run_timer
from restante.erasure.agents import erase_agent_batch, start_agent_erasure
from restante.erasure.events import erase_event
from restante.errors import EventFinal, RecipientRefused, StaleClaim, ValidationFailed
from restante.inbox.leasing.exchange import settle_and_claim
from restante.inbox.leasing.settle import Ack, Reject
from restante.lifecycle import State
from restante.models.accounts import Project
from restante.quarantine.amend import amend
from restante.quarantine.redrive import LaterSettled
from restante.storage.transaction import Database
from tests.restante.a2a.support import A2ATasks
from tests.restante.coordination.assignments import assign, load_assignment, remove_agent
from tests.restante.quarantine.factories import order, work_off
from tests.support.factories import AgentInbox, Event, Tenant, make_tenant, pass_time, set_rules
from tests.support.groups import exchange_request, run_group

ALL_OUTCOMES = frozenset({"completed", "quarantined", "cancelled", "expired"})


def list_reports(producer: AgentInbox) -> list[tuple[str, str]]:
    payloads = [event.json["payload"] for event in producer.take(limit=100)]
    return [(payload["status"], payload["reason"]) for payload in payloads]


# A claim sees all consequences of the settlements and timers before it.


@pytest.mark.parametrize("is_one_request", [True, False])
@pytest.mark.parametrize("is_ack", [True, False])
def test_claim_omits_messages_of_a_task_that_its_transaction_ends(
    inbox: AgentInbox, *, is_ack: bool, is_one_request: bool
) -> None:
    tasks = A2ATasks(inbox)
    first, second = tasks.list_open_events(tasks.send(tasks.send()))
    inbox.take_one()
    settlement = Ack(first, 1) if is_ack else Reject(first, 1, "no")
    separate = [exchange_request(inbox, settlement, limit=0), exchange_request(inbox)]
    requests = [exchange_request(inbox, settlement)] if is_one_request else separate
    assert run_group(inbox, settle_and_claim, *requests)[-1].claimed.events == []
    assert (inbox.state(second), inbox.row(second).attempts) == (State.CANCELLED, 0)


def test_claim_omits_messages_of_a_task_that_its_timers_end(inbox: AgentInbox) -> None:
    set_rules(inbox.database, max_attempts=1)
    tasks = A2ATasks(inbox)
    tasks.send(tasks.send())
    inbox.take_one(lease_seconds=60)
    pass_time(inbox.database, 60)
    assert inbox.take() == []


def test_claim_returns_the_report_that_its_settlement_causes(inbox: AgentInbox) -> None:
    inbox.publish(producer=inbox.agent, report=ALL_OUTCOMES)
    (outcome,) = run_group(
        inbox, settle_and_claim, exchange_request(inbox, Ack(inbox.take_one().id, 1))
    )
    assert [Event.of(text).json["type"] for text in outcome.claimed.events] == ["delivery_report"]


# The work of a removed agent ends.


def test_removal_cancels_all_but_quarantined_events_in_batches(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    producer = tenant.agent()
    inbox.publish()
    inbox.reject(quarantined := inbox.take_one())
    for fields in ({}, {"ordering_key": "k"}, {"project": "q"}, {"delay_seconds": 500}):
        publications = [inbox.publication(report=ALL_OUTCOMES, **fields) for _ in range(12)]
        inbox.publish_many(publications, producer=producer.agent)
    held, delayed = inbox.take(limit=2)
    inbox.release(delayed, delay=500)
    inbox.run(inbox.removing())
    job_id = inbox.run(runner.lease_job)
    inbox.run(lambda session: runner.run_batch(session, job_id))
    job = inbox.run(lambda session: jobs.read_job(session, tenant.admin, job_id))
    assert (job.done, job.total) == (runner.JOB_BATCH_SIZE, 48)
    with pytest.raises(ValidationFailed):
        inbox.run(lambda session: jobs.cancel_job(session, tenant.admin, job_id))
    pass_time(inbox.database, runner.JOB_LEASE.total_seconds())  # Its worker has crashed.
    work_off(inbox)
    assert list_reports(producer) == [("cancelled", "recipient_removed")] * 48
    assert inbox.state(quarantined.id) is State.QUARANTINED
    with pytest.raises(StaleClaim):
        inbox.ack(held)
    with pytest.raises(RecipientRefused):
        inbox.publish()


def test_removal_reroutes_an_assignment_without_using_up_candidates(tenant: Tenant) -> None:
    first, second = tenant.agent(), tenant.agent()
    assign(tenant, first, second, max_candidates=1)
    remove_agent(first)
    assert load_assignment(tenant).event_id == second.take_one().id
    remove_agent(second)
    assert (load_assignment(tenant).state, load_assignment(tenant).failed) == ("unroutable", 0)


def test_removal_does_not_reroute_an_assignment_that_was_cancelled(tenant: Tenant) -> None:
    first, second = tenant.agent(), tenant.agent()
    assignment_id = assign(tenant, first, second)
    first.take_one()
    first.run(lambda s: assignments.cancel(s, tenant.service, assignment_id, "Not needed."))
    remove_agent(first)
    assert (load_assignment(tenant).state, second.take()) == ("cancelled", [])


def test_cancel_reason_cannot_imitate_a_removal(tenant: Tenant) -> None:
    first, second = tenant.agent(), tenant.agent()
    assign(tenant, first, second)
    first.cancel(load_assignment(tenant).event_id, "recipient_removed")
    assert (load_assignment(tenant).state, second.take()) == ("cancelled", [])


@pytest.mark.parametrize(("reason", "state"), [("loop: Far.", "unroutable"), ("no", "assigned")])
def test_assignment_rejected_for_a_loop_is_not_rerouted(
    tenant: Tenant, reason: str, state: str
) -> None:
    first = tenant.agent()
    assign(tenant, first, tenant.agent())
    first.reject(first.take_one(), reason)
    assert load_assignment(tenant).state == state


def test_erasing_an_agent_starts_while_its_events_are_being_cancelled(inbox: AgentInbox) -> None:
    event_id = inbox.publish().event_id
    inbox.run(inbox.removing())
    inbox.run(lambda s: start_agent_erasure(s, inbox.tenant.admin, inbox.agent.public_id, "Asked."))
    work_off(inbox)
    assert (inbox.state(event_id), inbox.row(event_id).payload_bytes) == (State.CANCELLED, 0)


def test_erasing_an_agent_first_ends_all_its_work(inbox: AgentInbox) -> None:
    first, last = (inbox.publish().event_id for _ in range(2))
    inbox.run(inbox.removing())
    admin, name = inbox.tenant.admin, inbox.agent.public_id
    job_id = inbox.run(lambda session: start_agent_erasure(session, admin, name, "Asked."))
    while inbox.row(first).payload_bytes:
        inbox.run(lambda s: runner.run_batch(s, job_id, limit=1, erase=erase_agent_batch))
    assert inbox.state(last) is State.CANCELLED


# An amended copy takes over the position of the head of its key.


def hold_key(database: Database, count: int = 3) -> tuple[AgentInbox, Event]:
    """Publish events with one ordering key, and reject the first, which then holds the key."""
    inbox = make_tenant(database, on_quarantine="hold").agent()
    inbox.publish_many(inbox.publication(ordering_key="k") for _ in range(count))
    inbox.reject(head := inbox.take_one())
    return inbox, head


def correct(inbox: AgentInbox, event_id: bytes) -> bytes:
    by = inbox.tenant.admin.audit.actor
    return inbox.run(lambda s: amend(s, inbox.tenant.id, event_id, b"{}", by=by, reason="Fixed."))


def drain(inbox: AgentInbox) -> list[Event]:
    events: list[Event] = []
    while taken := inbox.take():
        (event,) = taken
        inbox.ack(event)
        events.append(event)
    return events


def count_late(inbox: AgentInbox, event_id: bytes) -> int:
    return inbox.run(
        lambda s: jobs.preview_job(s, inbox.tenant.admin, order([event_id]))
    ).later_settled


def test_amended_head_stays_first_even_if_it_fails_again(database: Database) -> None:
    inbox, original = hold_key(database)
    copy_id = correct(inbox, original.id)
    inbox.reject(copy := inbox.take_one())
    assert (copy.id, count_late(inbox, copy_id)) == (copy_id, 0)
    correct(inbox, copy_id)
    inbox.publish(ordering_key="k")
    claims = [event.json for event in (original, copy, *drain(inbox))]
    assert [claim["ordering_sequence"] for claim in claims] == [1, 1, 1, 2, 3, 4]
    assert [claim["sequence_number"] for claim in claims] == [1, 4, 5, 2, 3, 6]
    assert [claim["fence"] for claim in claims] == [1, 2, 3, 4, 5, 6]


def test_amended_copy_keeps_its_position_among_waiting_events(database: Database) -> None:
    inbox, original = hold_key(database, 4)
    copy_id = correct(inbox, original.id)
    inbox.run(lambda s: s.execute(update(Project).values(on_quarantine="skip")))
    inbox.reject(inbox.take_one())
    inbox.ack(inbox.take_one())
    assert count_late(inbox, copy_id) == 1
    with pytest.raises(LaterSettled):
        inbox.redrive(copy_id)
    inbox.redrive(copy_id, force=True)
    assert [event.json["ordering_sequence"] for event in drain(inbox)] == [3, 1, 4]


def test_erasing_an_amended_head_keeps_its_key_for_the_next_event(database: Database) -> None:
    inbox, original = hold_key(database, 2)
    correct(inbox, original.id)
    inbox.run(lambda s: erase_event(s, inbox.tenant.admin, original.id, "Asked."))
    inbox.publish(ordering_key="k")
    assert [event.json["ordering_sequence"] for event in drain(inbox)] == [2, 3]


# An event that is superseded under a lease may finish, but is not retried.


def supersede_under_lease(inbox: AgentInbox, producer: AgentInbox, **fields: Any) -> Event:
    inbox.publish(producer=producer.agent, supersedes_key="price", report=ALL_OUTCOMES, **fields)
    old = inbox.take_one(lease_seconds=60)
    inbox.publish(producer=producer.agent, supersedes_key="price")
    inbox.ack(inbox.take_one())
    return old


@pytest.mark.parametrize("ending", ["fail", "release", "lease_end"])
def test_superseded_event_is_not_retried(inbox: AgentInbox, tenant: Tenant, ending: str) -> None:
    producer = tenant.agent()
    old = supersede_under_lease(inbox, producer)
    assert inbox.renew(old, lease_seconds=60)["cancel_requested"] is False
    if ending != "lease_end":
        assert getattr(inbox, ending)(old)["status"] == "cancelled"
    pass_time(inbox.database, 600)
    assert (inbox.take(), list_reports(producer)) == ([], [("cancelled", "superseded")])
    last = inbox.read(old.id)["timeline"][-1]
    assert (last["kind"], last["reason"]) == ("cancelled", "superseded")


def test_superseded_event_can_finish(inbox: AgentInbox, tenant: Tenant) -> None:
    assert "cancel_requested" not in inbox.ack(supersede_under_lease(inbox, tenant.agent()))


def test_redrive_clears_the_superseded_mark(inbox: AgentInbox, tenant: Tenant) -> None:
    old = supersede_under_lease(inbox, tenant.agent(), max_attempts=1)
    assert inbox.fail(old)["status"] == "quarantined"
    inbox.redrive(old.id)
    assert inbox.release(inbox.take_one())["status"] == "pending"


# An event that readers see as expired stays expired.


@pytest.mark.parametrize("delay", [None, 30])
@pytest.mark.parametrize("action", ["cancel", "supersede", "erase", "remove"])
def test_expired_event_stays_expired_before_its_timer_runs(
    inbox: AgentInbox, tenant: Tenant, action: str, delay: float | None
) -> None:
    producer = tenant.agent()
    fields = {"producer": producer.agent, "supersedes_key": "s"}
    event_id = inbox.publish(
        expires_in_seconds=60, delay_seconds=delay, report=ALL_OUTCOMES, **fields
    ).event_id
    pass_time(inbox.database, 100)
    if action == "cancel":
        with pytest.raises(EventFinal) as error:
            inbox.cancel(event_id)
        assert error.value.members == {"event_status": "expired"}
    elif action == "erase":
        assert (
            inbox.run(lambda s: erase_event(s, tenant.admin, event_id, "Asked.")).status
            == "expired"
        )
    elif action == "supersede":
        inbox.publish(**fields)
    else:
        remove_agent(inbox)
    inbox.run_due()
    assert (inbox.state(event_id), list_reports(producer)) == (
        State.EXPIRED,
        [("expired", "expires_at")],
    )


def test_assignment_rejected_after_its_deadline_is_not_rerouted(tenant: Tenant) -> None:
    first, second = tenant.agent(), tenant.agent()
    assign(tenant, first, second, deadline_seconds=60)
    event = first.take_one(lease_seconds=300)
    pass_time(tenant.database, 90)
    first.reject(event)
    assert (load_assignment(tenant).state, second.take()) == ("expired", [])


@pytest.mark.parametrize(
    ("deadline", "state", "rerouted"), [(None, "assigned", 1), (90, "expired", 0)]
)
def test_last_lease_expiry_reroutes_an_assignment_until_its_deadline(
    tenant: Tenant, deadline: int | None, state: str, rerouted: int
) -> None:
    first, second = tenant.agent(), tenant.agent()
    assign(tenant, first, second, deadline_seconds=deadline)
    for _ in range(first.row(load_assignment(tenant).event_id).max_attempts - 1):
        first.fail(first.take_one())
    first.take_one(lease_seconds=30, resumable=True)
    pass_time(tenant.database, 120)
    first.run_due()
    assert (load_assignment(tenant).state, len(second.take())) == (state, rerouted)


def test_unread_timer_ignores_a_completed_assignment(tenant: Tenant) -> None:
    first, second = tenant.agent(), tenant.agent()
    assignment_id = assign(tenant, first, second, unread_timeout_seconds=60)
    first.ack(first.take_one())
    pass_time(tenant.database, 90)
    assert not first.run(lambda s: run_timer(s, assignment_id))
    assert (load_assignment(tenant).state, second.take()) == ("completed", [])
