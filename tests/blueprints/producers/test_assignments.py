"""Tests for the assignments API."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support.assignments import assign, read
from tests.blueprints.support.events import settle_next
from tests.support.jobs import make_job
from tests.support.world import Caller, World, unknown_id, verbs

pytestmark = pytest.mark.quick


def test_ack_completes_the_assignment_with_its_result(one: Caller, producer: Caller) -> None:
    created = assign(producer, one)
    assert (created["state"], created["agent_id"], created["result"]) == ("assigned", one.id, None)
    (event,) = one.claim()
    assert (event["event_id"], event["type"]) == (created["event_id"], "work_assignment")
    assert event["payload"] == {"ref": "main"}
    assert event["correlation_id"] == created["assignment_id"]
    one.post(
        f"A/inbox/{event['event_id']}/ack",
        {"claim_generation": event["claim_generation"], "result": {"built": True}},
    )
    reported = read(producer, created)
    assert (reported["state"], reported["result"], reported["agent_id"]) == (
        "completed",
        {"built": True},
        one.id,
    )
    assert reported["ended_at"] is not None


def test_batch_settle_completes_assignments(one: Caller, producer: Caller) -> None:
    created = [assign(producer, one) for _ in range(2)]
    events = one.claim()
    body = {
        "ack": [
            {
                "event_id": e["event_id"],
                "claim_generation": e["claim_generation"],
                "result": {"n": n},
            }
            for n, e in enumerate(events)
        ]
    }
    assert one.post("A/inbox/settle", body).status_code == 200
    assert [read(producer, m)["result"] for m in created] == [{"n": 0}, {"n": 1}]


def test_rejected_assignment_goes_to_the_next_candidate(
    world: World, one: Caller, two: Caller, producer: Caller
) -> None:
    created = assign(producer, one, two)
    settle_next(one, "reject", reason="cannot")
    reported = read(producer, created)
    assert (reported["state"], reported["agent_id"]) == ("assigned", two.id)
    assert reported["event_id"] != created["event_id"]
    assert [d["chosen"] for d in reported["routing"]] == [one.id, two.id]
    assert reported["routing"][1]["reason"].startswith("quarantined: ")
    assert [c["why"] for c in reported["routing"][1]["candidates"]] == ["was already tried", None]
    # The old event stays in quarantine and is marked as superseded.
    assert one.get(f"A/inbox/{created['event_id']}").json["status"] == "quarantined"
    assert one.get(f"A/inbox/{created['event_id']}").json["superseded_by"] == reported["event_id"]
    settle_next(two, "ack", result={"by": "two"})
    assert read(producer, created)["result"] == {"by": "two"}


def test_reaching_max_candidates_makes_it_unroutable(
    world: World, one: Caller, two: Caller, producer: Caller
) -> None:
    created = assign(producer, one, two, max_candidates=1)
    settle_next(one, "reject", reason="cannot")
    reported = read(producer, created)
    assert (reported["state"], reported["agent_id"], len(reported["routing"])) == (
        "unroutable",
        one.id,
        2,
    )
    assert two.claim() == []
    assert reported["reason"]


def test_rejection_by_the_last_candidate_makes_it_unroutable(one: Caller, producer: Caller) -> None:
    created = assign(producer, one)
    settle_next(one, "reject", reason="cannot")
    assert read(producer, created)["state"] == "unroutable"


def test_assignment_without_candidates_starts_unroutable(one: Caller, producer: Caller) -> None:
    for said in ({"capability": "paint"}, {"candidates": []}):
        created = assign(producer, **said)
        assert (created["state"], created["agent_id"], created["event_id"]) == (
            "unroutable",
            None,
            None,
        )
        assert created["routing"][0]["chosen"] is None
        assert created["routing"][0]["reason"] == "no candidates found"


def test_unread_timeout_moves_to_the_next_candidate(
    world: World, one: Caller, two: Caller, producer: Caller
) -> None:
    created = assign(producer, one, two, unread_timeout_seconds=60)
    worker = make_job("assignments", world.state.database)
    assert worker.run_once()["routed"] == 0
    world.pass_time(61)
    assert worker.run_once()["routed"] == 1
    reported = read(producer, created)
    assert (reported["state"], reported["agent_id"]) == ("assigned", two.id)
    assert one.get(f"A/inbox/{created['event_id']}").json["status"] == "cancelled"
    assert one.claim() == []
    (event,) = two.claim()
    assert event["event_id"] == reported["event_id"]
    # The second candidate reads it in time.
    world.pass_time(30)
    two.post(f"A/inbox/{event['event_id']}/ack", {"claim_generation": 1})
    assert worker.run_once()["routed"] == 0
    assert read(producer, created)["state"] == "completed"


def test_assignment_unread_by_all_candidates_is_unroutable(
    world: World, one: Caller, producer: Caller
) -> None:
    created = assign(producer, one, unread_timeout_seconds=60)
    world.pass_time(61)
    make_job("assignments", world.state.database).run_once()
    reported = read(producer, created)
    assert (reported["state"], reported["routing"][1]["chosen"]) == ("unroutable", None)
    assert one.claim() == []


def test_unread_timeout_ignores_a_previously_claimed_event(
    world: World, one: Caller, two: Caller, producer: Caller
) -> None:
    created = assign(producer, one, two, unread_timeout_seconds=60)
    settle_next(one, "release", delay_seconds=300)
    world.pass_time(61)
    worker = make_job("assignments", world.state.database)
    worker.run_once()
    worker.run_once()
    assert (read(producer, created)["agent_id"], two.claim()) == (one.id, [])


def test_assignment_expires_after_its_deadline(world: World, one: Caller, producer: Caller) -> None:
    created = assign(producer, one, deadline_seconds=60)
    world.pass_time(61)
    make_job("timers", world.state.database).run_once()
    assert read(producer, created)["state"] == "expired"
    assert one.claim() == []


def test_claim_before_the_deadline_can_complete_after_it(
    world: World, one: Caller, producer: Caller
) -> None:
    created = assign(producer, one, deadline_seconds=20)
    (event,) = one.claim()
    world.pass_time(30)
    one.post(f"A/inbox/{event['event_id']}/ack", {"claim_generation": 1, "result": {}})
    assert read(producer, created)["state"] == "completed"


def test_creator_needs_the_publish_scope_to_cancel(world: World, one: Caller) -> None:
    alice = world.agent("acme", "alice", [*verbs("main"), "agent:other:publish"])
    created = assign(alice, one)
    reads = world.narrowed(alice, ["agent:main:read", "agent:other:publish"])
    path = f"assignments/{created['assignment_id']}/cancel"
    assert read(reads, created)["state"] == "assigned"
    assert reads.post(path, {"reason": "by hand"}).status_code == 404
    assert read(alice, created)["state"] == "assigned"
    assert alice.post(path, {"reason": "by hand"}).status_code == 200


def test_cancel_also_cancels_the_event(one: Caller, producer: Caller) -> None:
    created = assign(producer, one)
    path = f"assignments/{created['assignment_id']}/cancel"
    ended = producer.post(path, {"reason": "done by hand"})
    assert (ended.status_code, ended.json["state"]) == (200, "cancelled")
    assert ended.json["reason"] == "done by hand"
    assert one.claim() == []
    again = producer.post(path, {"reason": "again"})
    assert (again.status_code, again.json["type"]) == (409, "/problems/event-final")


def test_cancelling_unroutable_assignment_cancels_its_quarantined_event(
    one: Caller, producer: Caller
) -> None:
    created = assign(producer, one)
    settle_next(one, "reject", reason="cannot")
    path = f"assignments/{created['assignment_id']}/cancel"
    assert producer.post(path, {"reason": "by hand"}).json["state"] == "cancelled"
    assert one.get(f"A/inbox/{created['event_id']}").json["status"] == "cancelled"


def test_cancel_while_claimed_returns_202_and_an_ack_wins(one: Caller, producer: Caller) -> None:
    for verb, state in (("ack", "completed"), ("release", "cancelled")):
        created = assign(producer, one)
        (event,) = one.claim()
        path = f"assignments/{created['assignment_id']}/cancel"
        asked = producer.post(path, {"reason": "no longer"})
        assert (asked.status_code, asked.json["state"]) == (202, "assigned")
        one.post(f"A/inbox/{event['event_id']}/{verb}", {"claim_generation": 1})
        reported = read(producer, created)
        assert (reported["state"], reported["reason"]) == (state, "no longer")


def test_candidates_must_be_tenant_agents_with_the_project(
    world: World, one: Caller, producer: Caller
) -> None:
    world.tenant("globex", "main")
    for refused in (
        unknown_id("agt"),
        "agt_x",
        world.agent("globex", "stranger", verbs("main")).id,
        world.agent("acme", "elsewhere", verbs("other")).id,
    ):
        body = {"project": "main", "payload": {}, "candidates": [one.id, refused]}
        response = producer.post("assignments", body)
        assert (response.status_code, response.json["recipients"]) == (422, [refused])


def test_assignment_is_visible_to_creator_assignee_and_tenant_reader(
    world: World, one: Caller, two: Caller, producer: Caller
) -> None:
    created = assign(producer, one)
    assert read(one, created)["assignment_id"] == created["assignment_id"]
    reader = world.service("acme", "reader", ["tenant:events:read"])
    assert read(reader, created)["state"] == "assigned"
    world.tenant("globex", "main")
    stranger = world.agent("globex", "stranger", verbs("main"))
    other = world.service("acme", "other", ["tenant:events:publish"])
    for who in (two, stranger, other):
        for named in (created["assignment_id"], unknown_id("asg"), "asg_x"):
            path = f"assignments/{named}"
            assert who.post(f"{path}/cancel", {"reason": "x"}).status_code == 404
            if who is not other:
                assert who.get(path).status_code == 404
    # The assignee can read the assignment but cannot cancel it.
    path = f"assignments/{created['assignment_id']}/cancel"
    assert one.post(path, {"reason": "x"}).status_code == 404
    assert read(producer, created)["state"] == "assigned"


def test_state_lists_open_assignments(one: Caller, producer: Caller) -> None:
    created = assign(producer, one)
    (reported,) = one.get("A/state").json["assignments"]
    assert (reported["assignment_id"], reported["event_id"]) == (
        created["assignment_id"],
        created["event_id"],
    )
    settle_next(one, "ack")
    assert one.get("A/state").json["assignments"] == []


def test_idempotent_repeat_creates_one_assignment(one: Caller, producer: Caller) -> None:
    body = {"project": "main", "payload": {}, "candidates": [one.id]}
    key = {"headers": {"Idempotency-Key": "k-1"}}
    first, again = (producer.post("assignments", body, **key) for _ in range(2))
    assert first.json["assignment_id"] == again.json["assignment_id"]
    assert again.headers["Idempotency-Replayed"] == "true"
    assert len(one.claim()) == 1


@pytest.mark.parametrize(
    ("said", "pointer"),
    [
        ({"policy": "sticky"}, "/sticky_key"),
        ({"sticky_key": "x"}, "/sticky_key"),
        ({"policy": "any"}, "/policy"),
        ({"max_candidates": 0}, "/max_candidates"),
        ({"deadline_seconds": 0}, "/deadline_seconds"),
        ({"unread_timeout_seconds": -1}, "/unread_timeout_seconds"),
        ({"payload": []}, "/payload"),
        ({"project": "no such"}, "/project"),
        ({"project": "nosuch"}, "/project"),
    ],
)
def test_invalid_fields_return_422(producer: Caller, said: dict[str, Any], pointer: str) -> None:
    response = producer.post("assignments", {"project": "main", "payload": {}, **said})
    assert response.status_code == 422, response.text
    assert [e["pointer"] for e in response.json["errors"]] == [pointer]


def test_report_is_sent_once_for_the_assignment_and_not_for_each_candidate(
    alice: Caller, one: Caller, two: Caller
) -> None:
    created = assign(alice, one, two, report=["completed", "unroutable"])
    settle_next(one, "reject", reason="no")
    assert alice.claim() == []
    settle_next(two, "ack", result={"n": 1})
    (report,) = alice.claim()
    assert report["type"] == "delivery_report"
    expected = {"status": "completed", "result": {"n": 1}, "recipient_id": two.id}
    assert report["payload"].items() >= expected.items()
    assert report["payload"]["assignment_id"] == created["assignment_id"]


@pytest.mark.parametrize(
    ("report", "statuses"), [(["cancelled"], ["cancelled"]), (["expired"], [])]
)
def test_cancellation_is_reported_only_if_requested(
    alice: Caller, one: Caller, report: list[str], statuses: list[str]
) -> None:
    created = assign(alice, one, report=report)
    alice.post(f"assignments/{created['assignment_id']}/cancel", {"reason": "done"})
    assert [event["payload"]["status"] for event in alice.claim()] == statuses


def test_assignment_without_an_event_can_be_cancelled(one: Caller, producer: Caller) -> None:
    created = assign(producer, one, capability="unknown")
    assert (created["state"], created["event_id"]) == ("unroutable", None)
    producer.call_json("POST", f"assignments/{created['assignment_id']}/cancel", reason="obsolete")
    assert read(producer, created)["state"] == "cancelled"
