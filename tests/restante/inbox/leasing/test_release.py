from __future__ import annotations

import pytest

from restante.errors import StaleClaim
from restante.inbox.events.failures import Failure, FailureOutcome
from restante.inbox.leasing.settle import Release, release_consumer
from restante.lifecycle import State
from tests.restante.snapshot import only_changing, unchanged
from tests.support.factories import AgentInbox, Tenant, pass_time, set_rules

pytestmark = pytest.mark.usefixtures("stopped_clock")


def test_release_without_error_refunds_the_attempt(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    inbox.publish()
    event = inbox.take_one("p")
    with only_changing(inbox.database, event.id):
        result = inbox.release(event)
    assert (result["status"], result["not_before"]) == ("pending", None)
    row = inbox.row(event.id)
    assert (row.state, row.attempts, row.releases, row.claim_generation) == (1, 0, 1, 1)
    assert (row.claim_expires_at, row.consumer, row.due_at) == (None, None, None)
    again = inbox.take_one("p")
    assert (again.id, again.json["attempts"], again.generation) == (event.id, 1, 2)


def test_release_delay_postpones_the_next_claim(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one()
    result = inbox.release(event, delay=30)
    read = inbox.read(event.id)
    assert read["not_before"] == result["not_before"] is not None
    assert read["status"] == result["status"] == "pending"
    row = inbox.row(event.id)
    assert (row.state, row.attempts) == (State.DELAYED, 0)
    assert row.available_at < row.not_before == row.due_at
    pass_time(inbox.database, 29)
    assert inbox.take() == []
    pass_time(inbox.database, 1)
    assert inbox.take_one().json["not_before"] is None
    assert inbox.row(event.id).not_before is None


def test_release_with_error_records_a_failed_attempt(inbox: AgentInbox) -> None:
    inbox.publish(type="invoice")
    event = inbox.take_one(consumer="laptop")
    inbox.release(event, delay=0, error=Failure("E1", "no host 10.0.0.7", FailureOutcome.NONE))
    row = inbox.row(event.id)
    assert (row.state, row.attempts, row.releases) == (State.CLAIMABLE, 1, 0)
    read = inbox.read(event.id)
    error = read["last_error"]
    assert (error["code"], error["message"]) == ("E1", "no host 10.0.0.7")
    assert (error["outcome"], error["attempt"], error["quarantine_reason"]) == ("none", 1, None)
    ((at, kind, generation, consumer, reason, outcome),) = (
        list(entry.values()) for entry in read["timeline"]
    )
    assert (kind, generation, consumer, reason) == ("released", 1, "laptop", "E1")
    assert (at, outcome) == (error["at"], "none")


def test_similar_failures_share_a_signature(inbox: AgentInbox) -> None:
    def signature(message: str, **members: object) -> str:
        event = inbox.publish(**members).event_id
        inbox.release(inbox.take_one(), delay=9, error=Failure("E", message))
        return inbox.read(event)["failure_signature"]

    first = signature("row 17 of 'a' is gone")
    assert signature("row 99 of 'b' is gone") == first
    assert signature("row 17 of 'a' is here") != first
    assert signature("can't open 'a'") == signature("can't open 'b'")
    assert signature("row 17 of 'a' is gone", type="u") != first


def test_exhausted_attempts_quarantine_the_event(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    inbox.publish(max_attempts=2)
    inbox.fail(inbox.take_one("p"))
    event = inbox.take_one("p")
    with only_changing(inbox.database, event.id):
        assert inbox.fail(event, delay=50) == {
            "event_id": event.json["event_id"],
            "status": "quarantined",
            "not_before": None,
        }
    read = inbox.read(event.id)
    assert (read["status"], read["payload"], read["attempts"]) == ("quarantined", None, 2)
    assert read["last_error"]["quarantine_reason"] == "attempts_exhausted"
    assert [e["kind"] for e in read["timeline"]] == ["released", "released", "quarantined"]
    assert inbox.take("p") == []


def test_outage_releases_never_count_against_the_event(inbox: AgentInbox) -> None:
    set_rules(inbox.database, max_releases=1)
    inbox.publish(max_attempts=1)
    inbox.release(inbox.take_one())
    for _ in range(3):
        event = inbox.take_one()
        inbox.order(Release(event.id, event.generation, outage="The provider is down."))
    read = inbox.read(event.id)
    assert (read["status"], read["attempts"], read["last_error"]) == ("pending", 0, None)
    assert [(e["kind"], e["reason"]) for e in read["timeline"][1:]] == [("outage", None)] * 3
    assert inbox.release(inbox.take_one())["status"] == "pending"


def test_release_loop_quarantines_the_event(inbox: AgentInbox) -> None:
    set_rules(inbox.database, max_releases=3)
    event = inbox.publish().event_id
    for _ in range(3):
        assert inbox.release(inbox.take_one())["status"] == "pending"
    inbox.release(inbox.take_one(), delay=1)
    pass_time(inbox.database, 1)
    for _ in range(3):
        assert inbox.release(inbox.take_one())["status"] == "pending"
    inbox.fail(inbox.take_one())
    for _ in range(3):
        assert inbox.release(inbox.take_one())["status"] == "pending"
    assert inbox.release(inbox.take_one())["status"] == "quarantined"
    error = inbox.read(event)["last_error"]
    assert (error["code"], error["quarantine_reason"]) == ("release_loop", "release_loop")
    inbox.redrive(event)
    assert inbox.row(event).releases == 0


def test_default_release_limit_is_100(inbox: AgentInbox) -> None:
    inbox.publish()
    for _ in range(100):
        assert inbox.release(inbox.take_one())["status"] == "pending"
    assert inbox.release(inbox.take_one())["status"] == "quarantined"


@pytest.mark.parametrize("how", ["clean", "error"])
def test_release_after_cancel_request_cancels(inbox: AgentInbox, how: str) -> None:
    inbox.publish()
    event = inbox.take_one()
    inbox.cancel(event.id)
    result = inbox.release(event) if how == "clean" else inbox.fail(event)
    assert result["status"] == "cancelled"
    assert inbox.read(event.id)["payload"] is not None


@pytest.mark.parametrize("how", ["clean", "error"])
def test_release_after_event_expiry_expires_it(inbox: AgentInbox, how: str) -> None:
    inbox.publish(expires_in_seconds=5)
    event = inbox.take_one()
    pass_time(inbox.database, 6)
    result = inbox.release(event) if how == "clean" else inbox.fail(event)
    assert result["status"] == "expired"


def test_delayed_event_expires_during_its_delay(inbox: AgentInbox) -> None:
    event = inbox.publish(expires_in_seconds=5).event_id
    inbox.release(inbox.take_one(), delay=60)
    pass_time(inbox.database, 5)
    with only_changing(inbox.database, event):
        assert inbox.run_due() == 1
    assert inbox.state(event) is State.EXPIRED


def test_release_after_lease_expiry_changes_nothing(inbox: AgentInbox) -> None:
    inbox.publish(backoff=(0.0, 0.0))
    late = inbox.take_one(lease_seconds=5)
    pass_time(inbox.database, 5)
    for _ in range(2):
        with unchanged(inbox.database), pytest.raises(StaleClaim):
            inbox.fail(late)
        inbox.run_due()
    inbox.take_one()
    with unchanged(inbox.database), pytest.raises(StaleClaim):
        inbox.release(late)


def test_release_consumer_releases_all_its_events(inbox: AgentInbox, tenant: Tenant) -> None:
    inbox.publish_many(inbox.publication(project=p) for p in "ppqqp")
    a = inbox.take("p", limit=2, consumer="a") + inbox.take("q", limit=1, consumer="a")
    b = inbox.take(consumer="b")
    narrow = inbox.only("p")
    with only_changing(inbox.database, a[0].id, a[1].id):
        assert inbox.run(lambda s: release_consumer(s, narrow.agent, "a")) == 2
    with only_changing(inbox.database, a[2].id):
        assert inbox.run(lambda s: release_consumer(s, inbox.agent, "a")) == 1
    assert [inbox.row(e.id).attempts for e in a] == [0, 0, 0]
    assert {inbox.state(e.id) for e in b} == {State.CLAIMED}
    with unchanged(inbox.database):
        assert inbox.run(lambda s: release_consumer(s, inbox.agent, "a")) == 0


def test_consumer_name_is_compared_exactly(inbox: AgentInbox) -> None:
    names = ("a", "A", "a ", " a", "á")
    inbox.publish_many(inbox.publication() for _ in names)
    held = {name: inbox.take_one(consumer=name).id for name in names}
    for name in names:
        with only_changing(inbox.database, held[name]):
            assert inbox.run(lambda s, name=name: release_consumer(s, inbox.agent, name)) == 1


def test_timeline_keeps_the_last_50_entries(inbox: AgentInbox) -> None:
    event = inbox.publish().event_id
    for _ in range(53):
        inbox.release(inbox.take_one())
    generations = [entry["generation"] for entry in inbox.read(event)["timeline"]]
    assert generations == list(range(4, 54))


def test_batch_releases_succeed_or_fail_independently(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication() for _ in range(2))
    one, two = inbox.take()
    result = inbox.settle(Release(one.id, 7), Release(two.id, 1))
    assert isinstance(result[0], StaleClaim)
    assert result[1]["status"] == "pending"
    assert inbox.state(one.id) is State.CLAIMED
    assert isinstance(inbox.settle(Release(one.id, 1))[0], dict)


@pytest.mark.parametrize("how", ["clean", "error"])
def test_release_before_event_expiry_keeps_the_expiry_timer(inbox: AgentInbox, how: str) -> None:
    inbox.publish(expires_in_seconds=500)
    event = inbox.take_one()
    result = inbox.release(event) if how == "clean" else inbox.fail(event)
    assert result["status"] == "pending"
    row = inbox.row(event.id)
    assert row.due_at == row.expires_at
