"""A renewal saves a finished step, which only the event's later claims return."""

from __future__ import annotations

import json
from typing import Any

import pytest
from sqlalchemy import select

from restante.context import MAX_STEP_BYTES, MAX_STEPS
from restante.ids import Prefix, parse_id
from restante.inbox.events.runs import load_runs
from restante.models.inbox import ArchivedEvent, EventStep
from tests.blueprints.support.a2a import A2AClient, turn_on_a2a
from tests.blueprints.support.asks import ask, redrive, start
from tests.blueprints.support.assignments import assign, read
from tests.blueprints.support.events import EVERY_REPORT, post_text, settle, settle_next, try_settle
from tests.blueprints.support.mcp import call_tool
from tests.blueprints.support.mcp_model import ToolCaller
from tests.blueprints.support.problems import pointers
from tests.blueprints.support.resources import expire_by_retention
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.support.databases.markers import find_marker
from tests.support.databases.per_worker import TestDatabase
from tests.support.world import Caller, World

LIMIT = MAX_STEP_BYTES
NO_BACKOFF = {"base_seconds": 0, "max_seconds": 0}
SECRET = "s3cret"


@pytest.fixture
def world_database_url(database: TestDatabase) -> str:
    return database.url


@pytest.fixture
def event(alice: Caller, bob: Caller) -> dict[str, Any]:
    """An event from Bob that Alice has claimed for 60 seconds."""
    bob.publish(alice, backoff=NO_BACKOFF, correlation_id="c", report=EVERY_REPORT)
    (claimed,) = alice.claim(claim_id="a-claim-of-alice-1", lease_seconds=60, resumable=True)
    assert "steps" not in claimed
    return claimed


def save(agent: Caller, event: dict[str, Any], name: str, result: Any, **fields: Any) -> Any:
    return try_settle(agent, event, "renew", step={"name": name, "result": result}, **fields)


def read_steps(agent: Caller) -> Any:
    (held,) = agent.get("A/inbox/claims").json["events"]
    return held.get("steps")


@pytest.mark.parametrize("end", ["release", "failure", "expiry", "question", "redrive"])
def test_next_claim_has_the_steps_in_order(
    world: World, alice: Caller, bob: Caller, event: dict[str, Any], end: str
) -> None:
    results = {
        "draft": {"text": "Grüße", "result": [1]},
        "Draft": None,
        'a "b",\n😀': 0,
        "last": "",
    }
    for name, result in results.items():
        assert save(alice, event, name, result).status_code == 200
    if end == "expiry":
        world.pass_time(61)
    elif end == "question":
        ask(alice, event, bob)
        settle_next(bob, "ack")
    elif end == "redrive":
        settle(alice, event, "reject")
        redrive(world, world.service("acme", "admin", ALL_TENANT), event["event_id"])
    else:
        error = {"code": "boom", "message": "It broke."} if end == "failure" else None
        settle(alice, event, "release", error=error)
    (again,) = alice.claim()
    assert list(again["steps"].items()) == list(results.items())
    assert again["progress"] is None


def test_repeated_and_resumed_claims_have_the_steps(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    save(alice, event, "draft", 1)
    (repeated,) = alice.claim(claim_id="a-claim-of-alice-1")
    world.pass_time(61)
    held = [{"event_id": event["event_id"], "claim_generation": 1}]
    (resumed,) = alice.claim(resume={"claim_id": "a-claim-of-alice-1", "events": held})
    assert [repeated["steps"], resumed["steps"]] == [{"draft": 1}] * 2


def test_result_is_kept_byte_for_byte(alice: Caller, event: dict[str, Any]) -> None:
    result = '{"n": 12345678901234567890123.10, "s":"\\u0000\\ud83d\\ude00"}'
    body = f'{{"claim_generation":1,"step":{{"name":"a","result":{result}}}}}'
    assert post_text(alice, f"A/inbox/{event['event_id']}/renew", body).status_code == 200
    assert f'"steps":{{"a":{result}}}' in alice.get("A/inbox/claims").text


def test_first_result_of_a_name_stays(alice: Caller, event: dict[str, Any]) -> None:
    statuses = [save(alice, event, "draft", result).status_code for result in ("first", "second")]
    assert (statuses, read_steps(alice)) == ([200, 200], {"draft": "first"})


def test_step_changes_the_lease_only_with_lease_seconds(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    world.pass_time(20)
    for name in ("a", "a", "b"):
        assert save(alice, event, name, 1).json["claim_expires_at"] == event["claim_expires_at"]
    assert save(alice, event, "c", 1, lease_seconds=600).json["lease_remaining_ms"] == 600_000
    world.pass_time(100)
    assert alice.claim() == []


def test_stale_holder_cannot_save_a_step(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    world.pass_time(61)
    assert save(alice, event, "expired", 1).status_code == 409
    alice.claim()
    assert save(alice, event, "reclaimed", 1).json["type"] == "/problems/stale-claim"
    assert read_steps(alice) is None


def test_other_agent_cannot_save_a_step(alice: Caller, bob: Caller, event: dict[str, Any]) -> None:
    assert (save(bob, event, "a", 1).status_code, read_steps(alice)) == (404, None)


@pytest.mark.parametrize(
    ("step", "pointer"),
    [
        ({"name": "", "result": 1}, "/step/name"),
        ({"name": "x" * 101, "result": 1}, "/step/name"),
        ({"name": 1, "result": 1}, "/step/name"),
        ({"name": "a"}, "/step/result"),
        ("a", "/step"),
    ],
)
def test_invalid_step_returns_422(
    alice: Caller, event: dict[str, Any], step: Any, pointer: str
) -> None:
    assert pointers(try_settle(alice, event, "renew", step=step)) == [pointer]


def test_step_beyond_the_limit_returns_422_but_a_repeat_succeeds(
    alice: Caller, event: dict[str, Any]
) -> None:
    names = [f"{number:😀<100}" for number in range(MAX_STEPS)]
    assert {save(alice, event, name, 1).status_code for name in (*names, names[0])} == {200}
    assert pointers(save(alice, event, "one more", 1)) == ["/step/name"]
    assert list(read_steps(alice)) == names


def test_results_together_may_have_8_mib_whatever_the_payload_limit(
    alice: Caller, event: dict[str, Any]
) -> None:
    large = "x" * (LIMIT - 3)
    assert save(alice, event, "large", large).status_code == 200
    refused = save(alice, event, "too much", 10, progress={"n": 1}, lease_seconds=600)
    assert (refused.status_code, refused.json["pointer"]) == (413, "/step/result")
    assert "'too much'" in refused.json["detail"]
    (held,) = alice.get("A/inbox/claims").json["events"]
    assert (held["progress"], held["claim_expires_at"]) == (None, event["claim_expires_at"])
    assert save(alice, event, "last byte", 1).status_code == 200
    assert save(alice, event, "large", large).status_code == 200
    assert read_steps(alice) == {"large": large, "last byte": 1}


def test_steps_of_a_batch_succeed_or_fail_separately(alice: Caller, bob: Caller) -> None:
    ids = [bob.publish(alice)[0]["event_id"] for _ in range(4)]
    acked, *leases = ({"event_id": event_id, "claim_generation": 1} for event_id in ids)
    claimed = alice.claim(limit=4)
    save(alice, claimed[1], "earlier", 0)
    save(alice, claimed[2], "full", full := "x" * (LIMIT - 2))
    renewals = [
        lease | {"step": {"name": "a", "result": result}}
        for lease, result in zip(leases, (1, 2, 3), strict=True)
    ]
    results = alice.post("A/inbox/settle", {"ack": [acked], "renew": renewals}).json["results"]
    failed = [result["problem"]["pointer"] for result in results if "problem" in result]
    assert failed == ["/renew/1/step/result"]
    steps, page = [], {"next_page_token": ""}
    while (token := page["next_page_token"]) is not None:
        page = alice.get("A/inbox/claims" + (token and f"?page_token={token}")).json
        steps += [each["steps"] for each in page["events"]]
    assert steps == [{"earlier": 0, "a": 1}, {"full": full}, {"a": 3}]


def test_large_result_with_many_values_is_saved_whole(alice: Caller, event: dict[str, Any]) -> None:
    rows = [{"n": [number]} for number in range(100_000)]
    assert save(alice, event, "rows", rows).status_code == 200
    assert read_steps(alice) == {"rows": rows}


def test_run_report_of_an_overtaken_step_does_not_lower_the_cost(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    for name, cost in (("second", 2.0), ("first", 1.0)):
        save(alice, event, name, 1, run={"cost_usd": cost})
    event_id = parse_id(Prefix.EVENT, event["event_id"])
    (run,) = world.state.database.run(lambda s: load_runs(s, [event_id]))
    assert run.report["cost_usd"] == 2.0


def test_amended_event_starts_without_steps(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    save(alice, event, "draft", 1)
    settle(alice, event, "reject")
    admin = world.service("acme", "admin", ALL_TENANT)
    redrive(world, admin, event["event_id"], amend={"payload": event["payload"]})
    (amended,) = alice.claim()
    assert "steps" not in amended


def test_model_sees_the_steps_as_untrusted_content(alice: Caller, event: dict[str, Any]) -> None:
    save(alice, event, "THEIRS name", {"text": "THEIRS result"})
    settle(alice, event, "release")
    model = ToolCaller(alice)
    assert model.content(model.claim())["finished_steps"] == {
        "THEIRS name": {"text": "THEIRS result"}
    }


@pytest.mark.parametrize("end", ["renew", "ack", "reject"])
def test_sender_cannot_read_a_step(
    world: World, alice: Caller, bob: Caller, event: dict[str, Any], end: str
) -> None:
    turn_on_a2a(world, alice)
    a2a = A2AClient(bob, alice.id)
    task, assignment = a2a.send(), assign(bob, alice, report=["completed", "unroutable"])
    events = [event, *alice.claim(limit=2)]
    for each in events:
        assert save(alice, each, SECRET, SECRET).status_code == 200
        settle(alice, each, end)
    ids = [each["event_id"] for each in events]
    views = [
        *(bob.call_json("GET", f"events/{event_id}") for event_id in ids),
        bob.call_json("GET", "events?correlation_id=c"),
        read(bob, assignment),
        a2a.get(task),
        a2a.call("ListTasks", includeArtifacts=True),
        call_tool(bob, "receipt", event_id=ids[0])["structuredContent"],
        reports := bob.claim(limit=10, describe=True),
    ]
    assert len(reports) == (0 if end == "renew" else 2)
    assert [view for view in views if "error" in view or SECRET in json.dumps(view)] == []
    assert bob.get(f"agents/{alice.id}/inbox/claims").status_code == 404


def test_results_are_deleted_with_the_payload_and_names_stay(
    world: World, alice: Caller, bob: Caller, event: dict[str, Any]
) -> None:
    world.keep_no_payloads()
    database = world.state.database
    save(alice, event, "n4me", SECRET)
    settle(alice, event, "ack")
    assert find_marker(database, SECRET) == set()
    for end, result in (("release", "expired"), ("reject", "quarantined")):
        other = start(bob, alice)
        save(alice, other, "n4me", result)
        settle(alice, other, end, **{"delay_seconds": 600} if end == "release" else {})
    bob.publish(alice)
    (cancelled,) = alice.claim()
    save(alice, cancelled, "n4me", SECRET)
    settle(alice, cancelled, "release")
    bob.call_json("POST", f"events/{cancelled['event_id']}/cancel", reason="Not needed.")
    expire_by_retention(world, alice)
    assert find_marker(database, SECRET) == set()
    query = select(ArchivedEvent.payload, EventStep.name, EventStep.result).join(
        EventStep, EventStep.event_id == ArchivedEvent.event_id
    )
    archived = database.run(lambda s: s.execute(query.order_by(ArchivedEvent.event_id)).all())
    assert [tuple(map(bool, row)) for row in archived] == [
        (False, True, False),
        (True, True, True),
        (False, True, False),
    ]
    assert "event_step.result" in find_marker(database, "quarantined")


def save_many(agent: Caller, event: dict[str, Any], *pairs: tuple[str, Any], **fields: Any) -> Any:
    steps = [{"name": name, "result": result} for name, result in pairs]
    return try_settle(agent, event, "renew", steps=steps, **fields)


def test_several_steps_are_saved_in_order_and_only_once(
    alice: Caller, event: dict[str, Any]
) -> None:
    save(alice, event, "m", "first")
    record = "restante:caught-errors-1"
    pairs = [("z", 1), (record, {}), ("m", "second"), ("a", [2]), ("z", "second")]
    assert [save_many(alice, event, *pairs).json["attempts"] for _ in range(2)] == [1, 1]
    assert list(read_steps(alice).items()) == [("m", "first"), ("z", 1), (record, {}), ("a", [2])]


def test_several_steps_count_towards_the_limits_together(
    alice: Caller, event: dict[str, Any]
) -> None:
    save(alice, event, "half", "x" * (LIMIT // 2))
    third = "x" * (LIMIT // 3)
    assert save_many(alice, event, ("a", third), ("b", third)).status_code == 413
    small = [(str(number), 0) for number in range(MAX_STEPS)]
    assert pointers(save_many(alice, event, *small)) == ["/steps"]
    assert list(read_steps(alice)) == ["half"]
    assert save_many(alice, event, *small[1:]).status_code == 200
    assert pointers(save(alice, event, "last", 0)) == ["/step/name"]


def test_step_and_steps_cannot_be_combined(alice: Caller, event: dict[str, Any]) -> None:
    response = save_many(alice, event, ("a", 1), step={"name": "b", "result": 2})
    assert pointers(response) == ["/steps"]
