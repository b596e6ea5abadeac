"""A worker that comes back gets its attempt back, and its lease if nobody else has claimed it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from sqlalchemy import insert, select

from restante.erasure.events import erase_event
from restante.errors import StaleClaim
from restante.ids import new_id
from restante.inbox.events import lapses
from restante.inbox.events.failures import find_superseded_by, mark_superseded
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.inbox.leasing.resume import ClaimRuns, resume_claim
from restante.inbox.leasing.settle import release_consumer
from restante.inbox.reading.receipts import get_receipt, watch_receipt
from restante.inbox.state.awaited_events import NoOutcome
from restante.inbox.state.cancel import cancel
from restante.lifecycle import State
from restante.models.members import FormDraft
from restante.permissions.principal import AnsweredByPeople
from restante.permissions.scopes import TenantScope
from restante.storage.clock import database_now
from tests.restante.a2a.support import A2ATasks
from tests.restante.quarantine.factories import admin_of
from tests.restante.snapshot import unchanged
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, Event, Tenant, make_tenant, pass_time, set_rules
from tests.support.jobs import make_job

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("stopped_clock")]

FIRST, SECOND, HOUR = "first-claim", "second-claim", 3600


def stay_away(inbox: AgentInbox, seconds: int = HOUR) -> None:
    pass_time(inbox.database, seconds)
    inbox.run_due()


def claim_and_sleep(inbox: AgentInbox, claim_id: str = FIRST, **fields: Any) -> Event:
    event = inbox.take_one(claim_id=claim_id, **{"resumable": True} | fields)
    stay_away(inbox)
    return event


def take_reports(sender: AgentInbox) -> list[str]:
    return [event.json["payload"]["status"] for event in sender.take(lease_seconds=43_200)]


def publish_with_reports(inbox: AgentInbox) -> AgentInbox:
    """Let a new agent publish an event with one attempt and with reports. Return that agent."""
    agent = inbox.tenant.agent()
    inbox.publish(producer=agent.agent, max_attempts=1, report=("completed", "quarantined"))
    return agent


@pytest.mark.parametrize("seconds", [61, HOUR])
def test_resumed_lease_has_a_new_generation_and_no_error(inbox: AgentInbox, seconds: int) -> None:
    inbox.publish(ordering_key="k")
    old = inbox.take_one(claim_id=FIRST)
    pass_time(inbox.database, seconds)
    (new,) = inbox.resume(FIRST, old)
    assert (new.generation, new.json["attempts"], new.json["fence"]) == (
        2,
        1,
        old.json["fence"] + 1,
    )
    with pytest.raises(StaleClaim):
        inbox.ack(old)
    inbox.ack(new)
    event = inbox.read(old.id)
    assert event["last_error"] is None
    assert [entry["kind"] for entry in event["timeline"]] == ["lease_expired", "resumed"]


def test_resumption_is_safe_to_repeat_at_any_time(inbox: AgentInbox) -> None:
    inbox.publish()
    old = claim_and_sleep(inbox)
    inbox.resume(FIRST, old)
    with unchanged(inbox.database):
        assert [event.generation for event in inbox.resume(FIRST, old)] == [2]
    stay_away(inbox, 100 * HOUR)
    (new,) = inbox.resume(FIRST, old)
    assert (new.generation, new.json["attempts"]) == (3, 1)


def test_event_that_was_claimed_again_returns_only_the_attempt_once(inbox: AgentInbox) -> None:
    inbox.publish()
    first, second = claim_and_sleep(inbox), claim_and_sleep(inbox, SECOND)
    assert inbox.resume(FIRST, first) == inbox.resume(FIRST, second) == []
    assert inbox.row(first.id).attempts == 1
    assert [event.json["attempts"] for event in inbox.resume(SECOND, second)] == [1]


def test_only_the_holder_can_resume(tenant: Tenant, inbox: AgentInbox) -> None:
    inbox.publish()
    event, other = claim_and_sleep(inbox), tenant.agent()
    with unchanged(inbox.database):
        assert inbox.resume(SECOND, event) == []
        assert inbox.resume(FIRST, event, consumer="another") == []
        assert inbox.only("q").resume(FIRST, event) == []
        assert other.resume(FIRST, event) == []


def test_failed_attempt_is_not_returned_and_keeps_its_error(inbox: AgentInbox) -> None:
    inbox.publish()
    inbox.fail(failed := inbox.take_one(claim_id=FIRST))
    assert inbox.resume(FIRST, failed) == []
    inbox.resume(SECOND, claim_and_sleep(inbox, SECOND))
    event = inbox.read(failed.id)
    assert (event["attempts"], event["last_error"]["code"]) == (2, "boom")


def test_run_that_fails_after_a_takeover_uses_its_attempt(inbox: AgentInbox) -> None:
    inbox.publish()
    first, second = claim_and_sleep(inbox), inbox.take_one()
    with unchanged(inbox.database):
        assert inbox.resume(FIRST, first, running=[first]) == []
    inbox.resume(FIRST, failed=[first])
    with unchanged(inbox.database):
        inbox.resume(FIRST, failed=[first])
        inbox.resume(FIRST)
    event = inbox.read(first.id)
    assert (event["attempts"], event["last_error"]["code"]) == (2, "late")
    inbox.ack(second)


def test_late_failure_becomes_the_cause_of_its_quarantine(inbox: AgentInbox) -> None:
    sender = publish_with_reports(inbox)
    event = claim_and_sleep(inbox)
    assert inbox.resume(FIRST, event, failed=[event]) == []
    error = inbox.read(event.id)["last_error"]
    assert (error["code"], error["quarantine_reason"]) == ("late", "attempts_exhausted")
    assert take_reports(sender) == ["quarantined"]


def test_endless_takeovers_end_in_quarantine(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lapses, "MAX_RETURNED_ATTEMPTS", 4)
    inbox.publish(max_attempts=3)
    event = claim_and_sleep(inbox, "claim-0")
    for _ in range(5):  # A run that goes on does not count.
        (event,) = inbox.resume("claim-0", event)
        stay_away(inbox)
    for number in range(1, 4 + 3):
        taken = claim_and_sleep(inbox, f"claim-{number}")
        assert inbox.resume(f"claim-{number - 1}", event) == []
        event = taken
    found = inbox.read(event.id)
    assert (found["status"], found["last_error"]["code"]) == ("quarantined", "interrupted")


@pytest.mark.parametrize("ending", ["fail", "sleep", "reject"])
def test_returned_attempt_ends_a_quarantine_for_lack_of_attempts(
    inbox: AgentInbox, ending: str
) -> None:
    sender = inbox.tenant.agent()
    inbox.publish(producer=sender.agent, max_attempts=2, ordering_key="k", report=("quarantined",))
    first, second = claim_and_sleep(inbox), inbox.take_one(resumable=True)
    if ending != "sleep":
        getattr(inbox, ending)(second)
    stay_away(inbox)
    assert inbox.state(first.id) is State.QUARANTINED
    assert inbox.resume(FIRST, first) == []
    found = [event.json["attempts"] for event in inbox.take()], take_reports(sender)
    assert found == (([], ["quarantined"]) if ending == "reject" else ([2], []))


def test_event_that_the_worker_never_received_becomes_claimable(inbox: AgentInbox) -> None:
    inbox.publish(max_attempts=1)
    claim_and_sleep(inbox)
    assert inbox.resume(FIRST) == []
    assert inbox.take_one().json["attempts"] == 1


@pytest.mark.parametrize("max_attempts", [1, 5])
@pytest.mark.parametrize("ending", ["cancelled", "superseded", "expired"])
def test_ended_event_gets_no_lease(inbox: AgentInbox, ending: str, max_attempts: int) -> None:
    inbox.publish(max_attempts=max_attempts, supersedes_key="s", expires_in_seconds=2 * HOUR)
    event = claim_and_sleep(inbox)
    if ending == "cancelled":
        inbox.cancel(event.id)
    elif ending == "superseded":
        inbox.publish(supersedes_key="s")
    else:
        pass_time(inbox.database, 2 * HOUR)
    assert inbox.resume(FIRST, event) == []
    assert inbox.state(event.id) is (State.EXPIRED if ending == "expired" else State.CANCELLED)


@pytest.mark.parametrize("on_quarantine", ["skip", "hold"])
def test_event_leaves_quarantine_and_stays_first_in_its_key(
    database: TestDatabase, on_quarantine: str
) -> None:
    inbox = make_tenant(database, on_quarantine=on_quarantine).agent()
    inbox.publish_many([inbox.publication(ordering_key="k", max_attempts=1)] * 2)
    event = claim_and_sleep(inbox)
    assert inbox.state(event.id) is State.QUARANTINED
    (resumed,) = inbox.resume(FIRST, event)
    assert inbox.take() == []
    inbox.ack(resumed)
    assert inbox.take_one().json["fence"] > resumed.json["fence"] > event.json["fence"]


@pytest.mark.parametrize("settle", ["renew", "release", "ack"])
def test_event_stays_in_quarantine_if_its_key_has_moved_on(inbox: AgentInbox, settle: str) -> None:
    inbox.publish_many([inbox.publication(ordering_key="k", max_attempts=1)] * 2)
    event = claim_and_sleep(inbox)
    getattr(inbox, settle)(inbox.take_one())
    assert inbox.resume(FIRST, event) == []
    assert inbox.state(event.id) is State.QUARANTINED
    assert inbox.read(event.id)["last_error"]["code"] == "lease_expired"


def test_redrive_leaves_no_attempt_to_return(inbox: AgentInbox) -> None:
    inbox.publish(max_attempts=1)
    inbox.redrive((event := claim_and_sleep(inbox)).id)
    assert inbox.resume(FIRST, event) == []
    assert inbox.take_one().json["attempts"] == 1


def test_discarded_event_keeps_the_link_to_its_replacement(inbox: AgentInbox) -> None:
    inbox.publish(max_attempts=1)
    event, replacement_id = claim_and_sleep(inbox), new_id()
    inbox.run(lambda s: mark_superseded(s, event.id, replacement_id))
    inbox.discard(event.id)
    assert inbox.resume(FIRST, event) == []
    assert inbox.run(lambda s: find_superseded_by(s, event.id)) == replacement_id


def test_erasing_a_resumed_event_deletes_the_draft_of_its_amendment(inbox: AgentInbox) -> None:
    inbox.publish(max_attempts=1)
    event, admin = claim_and_sleep(inbox), admin_of(inbox.tenant, frozenset(TenantScope))
    draft = insert(FormDraft).values(
        draft_id=new_id(), session_id=new_id(), action=event.json["event_id"], fields=b"[]"
    )
    inbox.run(lambda s: s.execute(draft.values(expires_at=database_now(s))))
    inbox.resume(FIRST, event)
    inbox.run(lambda s: erase_event(s, admin, event.id, "on request"))
    assert inbox.run(lambda s: s.execute(select(FormDraft.__table__)).all()) == []


def test_pause_allows_a_resumption_and_max_in_flight_does_not(inbox: AgentInbox) -> None:
    inbox.publish_many([inbox.publication()] * 2)
    events = inbox.take(claim_id=FIRST)
    stay_away(inbox)
    inbox.set_limits(paused=True, max_in_flight=1)
    assert [event.id for event in inbox.resume(FIRST, *events)] == [events[0].id]
    assert inbox.row(events[1].id).attempts == 0


def test_claim_ends_after_a_day_under_lease_over_all_resumptions(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one(claim_id=FIRST, lease_seconds=10 * HOUR)
    for hours in (10, 4):
        stay_away(inbox, 48 * HOUR)
        (event,) = inbox.resume(FIRST, event, lease_seconds=10 * HOUR)
        assert event.json["lease_remaining_ms"] == hours * HOUR * 1000
    stay_away(inbox, 48 * HOUR)
    assert inbox.resume(FIRST, event) == []
    assert inbox.row(event.id).attempts == 1


def test_sender_keeps_waiting_during_a_quarantine_that_does_not_last(inbox: AgentInbox) -> None:
    sender = publish_with_reports(inbox)
    event = claim_and_sleep(inbox)
    assert take_reports(sender) == []
    assert inbox.run(lambda s: get_receipt(s, sender.agent, event.id))["resumable"]
    assert isinstance(inbox.run(lambda s: watch_receipt(s, sender.agent, event.id)), NoOutcome)
    inbox.ack(*inbox.resume(FIRST, event))
    assert take_reports(sender) == ["completed"]


def test_resumption_withdraws_a_report_that_was_already_sent(inbox: AgentInbox) -> None:
    sender = publish_with_reports(inbox)
    event = claim_and_sleep(inbox, resumable=False)
    assert sender.inbox_row().head == 1
    inbox.ack(*inbox.resume(FIRST, event))
    assert take_reports(sender) == ["completed"]


@pytest.mark.parametrize("proof", ["day", "restart", "discard"])
def test_quarantine_that_lasts_is_reported_once(inbox: AgentInbox, proof: str) -> None:
    sender = publish_with_reports(inbox)
    event, cleanup = claim_and_sleep(inbox, consumer="laptop"), make_job("cleanup", inbox.database)
    cleanup.run_once()
    inbox.run(lambda s: release_consumer(s, inbox.agent, "another"))
    assert take_reports(sender) == []
    if proof == "day":
        stay_away(inbox, 24 * HOUR)
        cleanup.run_once()
    elif proof == "restart":
        inbox.run(lambda s: release_consumer(s, inbox.agent, "laptop"))
    else:
        inbox.discard(event.id)
    assert take_reports(sender) == ["quarantined"]
    assert "resumable" not in inbox.run(lambda s: get_receipt(s, sender.agent, event.id))
    stay_away(inbox, 24 * HOUR)
    cleanup.run_once()
    assert sender.inbox_row().head == 1


@pytest.mark.parametrize("ending", ["failure", "time limit"])
def test_quarantine_that_cannot_be_undone_is_reported_at_once(
    inbox: AgentInbox, ending: str
) -> None:
    sender = publish_with_reports(inbox)
    event = inbox.take_one(resumable=True, lease_seconds=HOUR if ending == "failure" else 24 * HOUR)
    if ending == "failure":
        inbox.fail(event)
    stay_away(inbox, 25 * HOUR)
    assert take_reports(sender) == ["quarantined"]


@pytest.mark.parametrize("ending", ["cancel", "erase"])
def test_event_that_ends_during_a_sleep_reports_no_failure(inbox: AgentInbox, ending: str) -> None:
    sender, admin = inbox.tenant.agent(), admin_of(inbox.tenant, frozenset(TenantScope))
    inbox.publish(producer=sender.agent, max_attempts=1, report=("quarantined", "cancelled"))
    event = claim_and_sleep(inbox)
    if ending == "cancel":
        inbox.run(lambda s: cancel(s, sender.agent, event.id, "No longer needed."))
    else:
        inbox.run(lambda s: erase_event(s, admin, event.id, "Requested."))
    stay_away(inbox, 24 * HOUR)
    make_job("cleanup", inbox.database).run_once()
    assert inbox.resume(FIRST, event) == []
    assert take_reports(sender) == ["cancelled"]


def test_agent_cannot_claim_or_resume_once_people_answer_its_inbox(inbox: AgentInbox) -> None:
    inbox.publish()
    old = claim_and_sleep(inbox)
    agent = replace(inbox.agent, answered_by_people=True)
    options = ClaimOptions(projects=(agent.projects["p"],), claim_id=FIRST)
    with unchanged(inbox.database):
        with pytest.raises(AnsweredByPeople):
            inbox.deliver(lambda s: resume_claim(s, agent, options, ClaimRuns({old.id: 1})))
        with pytest.raises(AnsweredByPeople):
            inbox.deliver(lambda s: claim(s, agent, replace(options, claim_id=SECOND)))


def test_late_failure_is_not_saved_with_an_event_that_another_worker_completed(
    inbox: AgentInbox,
) -> None:
    inbox.publish()
    old = claim_and_sleep(inbox)
    inbox.ack(inbox.take_one())
    assert inbox.resume(FIRST, failed=[old]) == []
    event = inbox.read(old.id)
    assert (event["status"], event["last_error"]["code"]) == ("completed", "lease_expired")


@pytest.mark.parametrize("has_failed", [False, True])
def test_message_leaves_quarantine_only_while_its_task_has_not_failed(
    inbox: AgentInbox, *, has_failed: bool
) -> None:
    set_rules(inbox.database, max_attempts=1)
    A2ATasks(inbox).send()
    old = claim_and_sleep(inbox, resumable=not has_failed)
    assert inbox.state(old.id) is State.QUARANTINED
    inbox.resume(FIRST, old)
    assert inbox.state(old.id) is (State.QUARANTINED if has_failed else State.CLAIMED)
