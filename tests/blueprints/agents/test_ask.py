"""A release with `ask` makes its event wait for the answer."""

from __future__ import annotations

from typing import Any

import pytest

from restante import lifecycle
from restante.context import PAGE_BYTES
from restante.ids import Prefix, parse_id
from restante.inbox.events.timeline import MAX_TIMELINE_ENTRIES
from restante.inbox.state import timers
from restante.permissions.scopes import TenantScope
from tests.blueprints.support.administration import administrator, change
from tests.blueprints.support.asks import QUESTION, WHY, ask, build_ask, redrive, run_timers, start
from tests.blueprints.support.events import try_settle
from tests.blueprints.support.hot_requests import build_acks
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World, verbs

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]
DAY = 86400
CLAIM_ID = "a-claim-to-repeat"
ERROR = {"code": "broken", "message": "It broke."}


@pytest.fixture
def admin(world: World) -> Caller:
    return administrator(world, "acme", "admin", *TenantScope)


def answer(agent: Caller, result: Any = "yes") -> None:
    for question in agent.claim(limit=100):
        assert try_settle(agent, question, "ack", result=result).status_code == 200


def test_event_waits_at_the_head_of_its_key_without_lease_or_attempt(
    alice: Caller, bob: Caller, ci: Caller
) -> None:
    event = start(ci, alice, ordering_key="k", max_attempts=1)
    ci.publish(alice, ordering_key="k")
    question_id = ask(alice, event, bob, recipients=["bob"])
    receipt = ci.get(f"events/{event['event_id']}").json
    assert (receipt["status"], receipt["attempts"]) == ("pending", 0)
    assert "answer" not in event
    assert alice.claim() == []
    assert try_settle(alice, event, "ack").json["reason"] == "released"
    (question,) = bob.claim()
    assert (question["causation_id"], question["hops"]) == (event["event_id"], 1)
    try_settle(bob, question, "ack", result={"result": 1})
    (again,) = alice.claim(claim_id=CLAIM_ID)
    assert (again["event_id"], again["attempts"]) == (event["event_id"], 1)
    assert again["answer"] == {
        "event_id": question_id,
        "type": "question",
        "status": "completed",
        "result": {"result": 1},
        "answered_by": None,
        "question": QUESTION,
        "redriven": False,
    }
    assert alice.claim(claim_id=CLAIM_ID)[0]["answer"] == again["answer"]


def test_repeated_release_asks_nothing_however_late(alice: Caller, bob: Caller, ci: Caller) -> None:
    event = start(ci, alice)
    question_id = ask(alice, event, bob)
    assert ask(alice, event, bob) == question_id
    answer(bob)
    (again,) = alice.claim()
    assert ask(alice, event, bob) == question_id
    assert try_settle(alice, again, "ack").status_code == 200
    assert ask(alice, event, bob) == question_id
    assert bob.claim() == []


@pytest.mark.parametrize("status", ["quarantined", "cancelled", "expired"])
def test_every_end_of_the_question_ends_the_wait(
    world: World, alice: Caller, bob: Caller, ci: Caller, status: str
) -> None:
    question_id = ask(alice, start(ci, alice), bob)
    run_timers(world, 7 * DAY - 600)
    assert alice.claim() == []
    if status == "quarantined":
        try_settle(bob, bob.claim()[0], "reject", **WHY)
    elif status == "cancelled":
        alice.post(f"events/{question_id}/cancel", WHY)
    else:
        run_timers(world, 600)
    assert alice.claim()[0]["answer"]["status"] == status


def test_quarantine_that_a_sleeping_worker_can_undo_does_not_end_the_wait(
    world: World, alice: Caller, bob: Caller, ci: Caller
) -> None:
    question_id = ask(alice, start(ci, alice), bob, max_attempts=1)
    bob.claim(claim_id=CLAIM_ID, resumable=True)
    run_timers(world, 3600)
    assert alice.claim() == []
    (resumed,) = bob.claim(
        resume={
            "claim_id": CLAIM_ID,
            "events": [{"event_id": question_id, "claim_generation": 1}],
        }
    )
    try_settle(bob, resumed, "ack")
    assert alice.claim()[0]["answer"]["status"] == "completed"


def test_answer_stays_through_retry_takeover_and_redrive_until_the_next_question(
    world: World, alice: Caller, bob: Caller, ci: Caller, admin: Caller
) -> None:
    ask(alice, start(ci, alice), bob)
    answer(bob)
    (event,) = alice.claim()
    try_settle(alice, event, "release", error=ERROR, delay_seconds=0)
    assert alice.claim()[0]["answer"] == event["answer"]
    run_timers(world, 3600)
    (taken_over,) = alice.claim()
    assert taken_over["answer"] == event["answer"]
    try_settle(alice, taken_over, "reject", **WHY)
    redrive(world, admin, event["event_id"])
    (redriven,) = alice.claim()
    assert redriven["answer"] == event["answer"] | {"redriven": True}
    second_id = ask(alice, redriven, bob)
    answer(bob, "no")
    assert alice.claim()[0]["answer"] == event["answer"] | {"event_id": second_id, "result": "no"}


@pytest.mark.parametrize("action", [None, "renew", "release", "reject"])
def test_answer_follows_a_redriven_question(
    world: World, alice: Caller, bob: Caller, ci: Caller, admin: Caller, action: str | None
) -> None:
    question_id = ask(alice, event := start(ci, alice), bob)
    try_settle(bob, bob.claim()[0], "reject", **WHY)
    if action:
        fields = {"renew": {}, "release": {"delay_seconds": 600}, "reject": WHY}[action]
        assert try_settle(alice, alice.claim()[0], action, **fields).status_code == 200
    redrive(world, admin, question_id)
    answer(bob, 42)
    if action:
        assert alice.claim() == []
    if action == "reject":
        redrive(world, admin, event["event_id"])
    run_timers(world, 3600)
    found = alice.claim()[0]["answer"]
    assert (found["status"], found["result"]) == ("completed", 42)


@pytest.mark.parametrize("redrives", ["question", "question asker", "asker question"])
def test_asker_waits_again_for_a_redriven_question(
    world: World, alice: Caller, bob: Caller, ci: Caller, admin: Caller, redrives: str
) -> None:
    event = start(ci, alice)
    ids = {"question": ask(alice, event, bob), "asker": event["event_id"]}
    try_settle(bob, bob.claim()[0], "reject", **WHY)
    if "asker" in redrives:
        try_settle(alice, alice.claim()[0], "reject", **WHY)
    for name in redrives.split():
        redrive(world, admin, ids[name])
    assert alice.claim() == []
    answer(bob, 42)
    found = alice.claim()[0]["answer"]
    assert (found["status"], found["result"], found["redriven"]) == ("completed", 42, False)


def test_late_end_of_an_earlier_question_does_not_end_the_wait(
    world: World, alice: Caller, bob: Caller, ci: Caller, admin: Caller
) -> None:
    first_id = ask(alice, start(ci, alice), bob)
    try_settle(bob, bob.claim()[0], "reject", **WHY)
    ask(alice, alice.claim()[0], bob, delay_seconds=3600)
    redrive(world, admin, first_id)
    answer(bob)
    assert alice.get(f"events/{first_id}").json["status"] == "completed"
    assert alice.claim() == []


@pytest.mark.parametrize("fields", [{}, {"delay_seconds": DAY}])
@pytest.mark.parametrize("end", ["cancelled", "superseded", "expired", "erased"])
def test_end_of_the_event_cancels_its_question(
    world: World,
    alice: Caller,
    bob: Caller,
    ci: Caller,
    admin: Caller,
    end: str,
    fields: dict[str, Any],
) -> None:
    event = start(ci, alice, supersedes_key="pull", expires_in_seconds=3600)
    question_id = ask(alice, event, bob, **fields)
    {
        "cancelled": lambda: ci.post(f"events/{event['event_id']}/cancel", WHY),
        "superseded": lambda: ci.publish(alice, supersedes_key="pull"),
        "expired": lambda: run_timers(world, 3600),
        "erased": lambda: admin.post(f"admin/events/{event['event_id']}/erase", WHY),
    }[end]()
    receipt = alice.get(f"events/{question_id}").json
    if end == "expired" and not fields:  # An open question shares its asker's deadline.
        assert receipt["status"] == "expired"
    else:
        assert receipt["status"] == "cancelled"
        assert end in receipt["cancel_reason"]


def test_cancellation_follows_a_chain_of_questions(alice: Caller, bob: Caller, ci: Caller) -> None:
    event = start(ci, alice)
    ask(alice, event, bob)
    ask(bob, bob.claim()[0], alice)
    (last,) = alice.claim()
    ci.post(f"events/{event['event_id']}/cancel", WHY)
    assert try_settle(alice, last, "renew").json["cancel_requested"]


@pytest.mark.parametrize("is_superseded", [True, False])
def test_unwanted_event_asks_nothing(
    alice: Caller, bob: Caller, ci: Caller, *, is_superseded: bool
) -> None:
    event = start(ci, alice, supersedes_key="pull")
    if is_superseded:
        ci.publish(alice, supersedes_key="pull")
    else:
        ci.post(f"events/{event['event_id']}/cancel", WHY)
    released = try_settle(alice, event, "release", ask=build_ask(bob)).json
    assert released == {"event_id": event["event_id"], "status": "cancelled", "not_before": None}
    assert bob.claim() == []


def test_event_that_asks_too_often_is_quarantined(
    alice: Caller, bob: Caller, ci: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifecycle, "MAX_ASKS", 2)
    ci.publish(alice)
    for _ in range(2):
        ask(alice, alice.claim()[0], bob)
        answer(bob)
    released = try_settle(alice, alice.claim()[0], "release", ask=build_ask(bob)).json
    assert released["status"] == "quarantined"
    assert "questions" in ci.get(f"events/{released['event_id']}").json["last_error"]["message"]
    assert bob.claim() == []


def test_hop_limit_ends_a_chain_of_questions(alice: Caller, ci: Caller) -> None:
    event = start(ci, alice)
    while "answer" not in event:
        assert event["hops"] < 200
        ask(alice, event, alice)
        (event,) = alice.claim()
    assert event["answer"]["status"] == "quarantined"


@pytest.mark.parametrize("is_answered", [True, False])
def test_erasing_a_question_erases_the_askers_copy(
    alice: Caller, bob: Caller, ci: Caller, admin: Caller, *, is_answered: bool
) -> None:
    question_id = ask(alice, start(ci, alice), bob)
    if is_answered:
        answer(bob)
    admin.post(f"admin/events/{question_id}/erase", WHY)
    erased = alice.claim()[0]["answer"]
    assert (erased["event_id"], erased["question"], erased["result"]) == (question_id, None, None)


def test_only_its_own_question_ends_a_wait(
    world: World, alice: Caller, bob: Caller, ci: Caller
) -> None:
    event = start(ci, alice)
    ask(alice, event, bob, delay_seconds=DAY)
    bob.publish(bob, causation_id=event["event_id"])
    answer(bob)
    event_id = parse_id(Prefix.EVENT, event["event_id"])
    assert world.state.database.run(lambda s: timers.end_retry_delays(s, [event_id])) == 0
    assert alice.claim() == []


@pytest.mark.parametrize(
    ("fields", "pointer"),
    [
        ({"recipients": ["alice", "bob"]}, "/ask/recipients"),
        ({"payload": {"type": ""}}, "/ask/type"),
        ({"type": "delivery_report"}, "/ask/type"),
        ({"expires_at": "2020-01-01T00:00:00Z"}, "/ask/expires_at"),
        ({"expires_in_seconds": 1e-9}, "/ask/expires_in_seconds"),
        ({"idempotency_key": "k"}, "/ask/idempotency_key"),
        ({"ordering_key": "k"}, "/ask/ordering_key"),
        ({"causation_id": "other"}, "/ask/causation_id"),
    ],
)
def test_invalid_question_names_its_field(
    alice: Caller, bob: Caller, ci: Caller, fields: dict[str, Any], pointer: str
) -> None:
    event = start(ci, alice)
    assert pointers(try_settle(alice, event, "release", ask=build_ask(bob, **fields))) == [pointer]
    assert pointers(try_settle(alice, event, "release", ask=build_ask(bob), error=ERROR)) == [
        "/ask"
    ]
    assert try_settle(alice, event, "ack").status_code == 200


@pytest.mark.parametrize("scope", ["claim", "publish"])
def test_asking_needs_both_scopes(
    world: World, alice: Caller, bob: Caller, ci: Caller, scope: str
) -> None:
    narrowed = world.narrowed(alice, verbs("main", scope))
    assert try_settle(narrowed, start(ci, alice), "release", ask=build_ask(bob)).status_code == 403
    assert bob.claim() == []


def test_question_that_fails_in_a_batch_changes_nothing_else(
    alice: Caller, bob: Caller, ci: Caller, admin: Caller
) -> None:
    change(admin, bob, max_pending=1)
    asks = [
        build_ask(bob),
        build_ask(bob),
        None,
        build_ask(bob, recipients=["nobody"]),
        build_ask(bob, payload=QUESTION | {"text": "x" * 300_000}),
    ]
    events = [start(ci, alice) for _ in asks]
    items = [
        {"event_id": e["event_id"], "claim_generation": 1, "ask": a}
        for e, a in zip(events, asks, strict=True)
    ]
    results = alice.post("A/inbox/settle", {"release": items}).json["results"]
    assert [r.get("status") or r["problem"]["type"].split("/")[-1] for r in results] == [
        "pending",
        "inbox-full",
        "pending",
        "recipient-refused",
        "payload-too-large",
    ]
    assert results[3]["problem"]["recipients"] == ["nobody"]
    assert [try_settle(alice, e, "ack").status_code for e in events] == [409, 200, 409, 200, 200]


def test_claim_follows_a_question_in_the_same_request(alice: Caller, ci: Caller) -> None:
    item = {
        "event_id": start(ci, alice)["event_id"],
        "claim_generation": 1,
        "ask": build_ask(alice),
    }
    assert [event["payload"] for event in alice.claim(release=[item])] == [QUESTION]


def test_turn_asks_together_with_its_other_parts(alice: Caller, bob: Caller, ci: Caller) -> None:
    item = {"event_id": start(ci, alice)["event_id"], "claim_generation": 1, "ask": build_ask(bob)}
    statuses = []
    for key, version in enumerate([7, 0, 1]):
        memory = [{"project": "main", "key": "step", "value": 1, "if_version": version}]
        response = alice.post(
            "A/inbox/turn",
            {"release": item, "memory": memory},
            headers={"Idempotency-Key": f"turn-{key}"},
        )
        statuses.append((response.status_code, len(bob.claim())))
    assert statuses == [(409, 0), (200, 1), (409, 0)]


def test_answers_count_towards_the_size_of_a_claim(alice: Caller, bob: Caller, ci: Caller) -> None:
    text, count = "x" * 250_000, PAGE_BYTES // 1_000_000 + 2  # `answer` repeats the named answer.
    for _ in range(count):
        ask(alice, start(ci, alice), bob, name="a", payload=QUESTION | {"text": text})
    answer(bob, text)
    assert [len(alice.claim(limit=count)) for _ in range(2)] == [count - 2, 2]


def test_question_ends_an_outage(alice: Caller, bob: Caller, ci: Caller) -> None:
    try_settle(alice, start(ci, alice), "release", outage=WHY)
    ask(alice, alice.claim()[0], bob)
    assert ci.get(f"events/{ci.publish(alice)[0]['event_id']}").json["waiting_for"] == "agent"


def test_erasing_an_event_erases_all_its_questions(
    alice: Caller, bob: Caller, ci: Caller, admin: Caller
) -> None:
    first_id = ask(alice, event := start(ci, alice), bob)
    answer(bob)
    for _ in range(MAX_TIMELINE_ENTRIES):
        try_settle(alice, alice.claim()[0], "release")
    second_id = ask(alice, alice.claim()[0], bob)
    erased = admin.post(f"admin/events/{event['event_id']}/erase", WHY).json
    assert erased["copies"] == [first_id, second_id]
    assert alice.get(f"events/{first_id}").json["result"] is None


def test_errors_in_a_batch_point_to_their_items(alice: Caller, bob: Caller, ci: Caller) -> None:
    acked, delayed, asking = build_acks([start(ci, alice) for _ in range(3)])
    delayed["delay_seconds"], asking["ask"] = 400 * 86_400, build_ask(bob, ordering_key="k")
    body = {"ack": [acked], "release": [delayed, asking]}
    assert pointers(alice.post("A/inbox/turn", body)) == ["/release/1/ask/ordering_key"]
    _, *refused = alice.post("A/inbox/settle", body).json["results"]
    assert [result["problem"]["errors"][0]["pointer"] for result in refused] == [
        "/release/0/delay_seconds",
        "/release/1/ask/ordering_key",
    ]


def test_turn_asks_nothing_for_a_malformed_event_id(alice: Caller, bob: Caller) -> None:
    release = {"event_id": "evt_nonsense", "claim_generation": 1, "ask": build_ask(bob)}
    (failure,) = alice.post("A/inbox/turn", {"release": [release]}).json["failures"]
    assert (failure["part"], failure["problem"]["status"]) == ("release", 404)
    assert bob.claim() == []
