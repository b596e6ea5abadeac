"""The directory, `ask`, assignments, and the rule that an answer arrives exactly once."""

from __future__ import annotations

import socket
from typing import Any

import pytest

from tests.blueprints.support.mcp_model import HOSTILE, ToolCaller, get_event_id
from tests.blueprints.support.waits import WhileWaiting
from tests.support.world import Caller, World, verbs

BY_NAME, BY_CAPABILITY = {"to": "bob"}, {"capability": "review"}
both_ways = pytest.mark.parametrize("target", [BY_NAME, BY_CAPABILITY], ids=["name", "capability"])


@pytest.fixture
def reviewer(bob: Caller, admin: Caller) -> ToolCaller:
    """Bob, with the capability `review`."""
    changes = {"capabilities": ["review"], "description": "THEIRS: reviews <code>"}
    assert admin.call("PATCH", f"admin/agents/{bob.id}", json=changes).status_code == 200
    return ToolCaller(bob)


def answer(model: ToolCaller, result: Any = HOSTILE) -> None:
    model.ok("ack", lease=model.claim()["lease"], result=result)


def fetch(model: ToolCaller, asked: dict[str, Any], **arguments: Any) -> dict[str, Any]:
    """Follow the advice of a pending `ask`."""
    return model.ok("receipt", event_id=asked["event_id"], **arguments)


def test_agents_lists_names_and_marks_descriptions(model: ToolCaller, reviewer: ToolCaller) -> None:
    assert [entry["name"] for entry in model.content(model.ok("agents"))] == ["alice", "bob"]
    (entry,) = model.content(model.ok("agents", capability="review", project="main"))
    assert (entry["name"], entry["description"]) == ("bob", "THEIRS: reviews <code>")
    assert entry["presence"] in ("polling", "offline")


def test_agents_is_paged(model: ToolCaller, bob: Caller, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("blueprints.mcp.tools.directory.PAGE_SIZE", 1)
    token = model.ok("agents")["next_page_token"]
    assert model.content(model.ok("agents", page_token=token))[0]["name"] == "bob"
    assert "page_token" in model.fails("agents", page_token="forged")


@both_ways
def test_answer_within_the_wait_is_returned_and_not_delivered_again(
    model: ToolCaller, reviewer: ToolCaller, while_waiting: WhileWaiting, target: dict[str, str]
) -> None:
    timeouts = while_waiting(lambda: answer(reviewer, HOSTILE * 200))
    asked = model.ok("ask", payload={"q": 1}, **target)
    assert (asked["status"], model.content(asked)["result"]) == ("completed", HOSTILE * 200)
    assert len(timeouts) == 1
    assert timeouts[0] <= 3
    assert model.claim_all() == []


@both_ways
def test_late_answer_arrives_as_a_report(
    model: ToolCaller, reviewer: ToolCaller, target: dict[str, str]
) -> None:
    asked = model.ok("ask", payload={"q": 1}, seconds=0, **target)
    request_id = asked.get("assignment_id", asked["event_id"])
    assert asked["event_id"] in asked["next"]
    assert "delivery_report" in asked["next"]
    answer(reviewer)
    report = model.claim()
    assert report.get("assignment_id", report["request_event_id"]) == request_id
    assert "answer to your request" in report["note"]
    assert "Do not reply" in model.text
    assert model.content(report)["payload"]["result"] == HOSTILE
    fetch(model, asked)  # This must leave a claimed report to its holder.
    model.ok("ack", lease=report["lease"])


@both_ways
def test_fetching_a_late_answer_dismisses_only_its_report(
    model: ToolCaller, alice: Caller, reviewer: ToolCaller, target: dict[str, str]
) -> None:
    first, second = (model.ok("ask", payload={}, seconds=0, **target) for _ in range(2))
    assert "no answer yet" in fetch(model, first)["next"]
    answer(reviewer, 1)
    answer(reviewer, 2)
    for _ in range(10):
        alice.publish(alice)
    assert model.content(fetch(model, first))["result"] == 1
    reports = [event for event in alice.claim(limit=20) if event["type"] == "delivery_report"]
    assert [report["causation_id"] for report in reports] == [second["event_id"]]


@both_ways
@pytest.mark.parametrize("is_fetched", [False, True])
def test_failure_arrives_once_with_its_reason(
    model: ToolCaller, reviewer: ToolCaller, target: dict[str, str], *, is_fetched: bool
) -> None:
    asked = model.ok("ask", payload={}, seconds=0, **target)
    reviewer.ok("reject", lease=reviewer.claim()["lease"], reason="THEIRS")
    if is_fetched:
        assert "has no result" in fetch(model, asked, seconds=55)["next"]
    else:
        assert "ended without an answer" in model.claim()["note"]
    assert model.claim_all() == []


def test_receipt_leaves_a_report_that_ask_did_not_request(
    model: ToolCaller, alice: Caller, reviewer: ToolCaller
) -> None:
    (event,) = alice.publish(reviewer.caller, report=["completed"])
    answer(reviewer)
    assert fetch(model, event)["status"] == "completed"
    model.claim()


def test_report_stays_if_the_client_has_disconnected(
    model: ToolCaller, alice: Caller, reviewer: ToolCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = model.ok("ask", payload={}, seconds=0, **BY_NAME)
    answer(reviewer)
    server_side, client_side = socket.socketpair()
    client_side.close()
    with server_side, monkeypatch.context() as patch:
        patch.setitem(alice.client.environ_base, "gunicorn.socket", server_side)
        fetch(model, asked)
    model.claim()


def test_agents_that_ask_each_other_both_finish(
    model: ToolCaller,
    reviewer: ToolCaller,
    while_waiting: WhileWaiting,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("blueprints.mcp.tools.outcomes.DEFAULT_WAIT_SECONDS", 0)
    second: dict[str, Any] = {}

    def ask_back() -> None:
        second.update(reviewer.ok("ask", payload={}, to="alice", seconds=0))

    timeouts = while_waiting(ask_back)
    first = model.ok("ask", payload={}, to="bob", seconds=55)
    assert len(timeouts) == 1
    for pending in (first, second):
        assert "first call claim" in pending["next"]
    answer(model, "from alice")
    answer(reviewer, "from bob")
    assert model.content(fetch(model, first))["result"] == "from bob"
    assert reviewer.content(fetch(reviewer, second))["result"] == "from alice"


def test_older_events_in_the_inbox_do_not_end_a_long_wait(
    model: ToolCaller,
    alice: Caller,
    reviewer: ToolCaller,
    while_waiting: WhileWaiting,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("blueprints.mcp.tools.outcomes.DEFAULT_WAIT_SECONDS", 0)
    alice.publish(alice)
    while_waiting(lambda: answer(reviewer))
    assert model.ok("ask", payload={}, to="bob", seconds=55)["status"] == "completed"


def test_token_that_expires_during_the_wait_does_not_hide_the_request(
    world: World, model: ToolCaller, reviewer: ToolCaller, while_waiting: WhileWaiting
) -> None:
    def expire() -> None:
        world.pass_time(700)
        world.state.hub.request_recheck()

    while_waiting(expire)
    asked = model.ok("ask", payload={}, to="bob")
    assert asked["event_id"] == get_event_id(reviewer.claim())


@both_ways
def test_ask_with_a_key_is_sent_once(
    model: ToolCaller, reviewer: ToolCaller, target: dict[str, str]
) -> None:
    call = {"payload": {}, "seconds": 0, "idempotency_key": "q-1", **target}
    assert model.ok("ask", **call)["event_id"] == model.ok("ask", **call)["event_id"]
    answer(reviewer, 7)
    assert model.content(model.ok("ask", **call))["result"] == 7
    assert "new idempotency_key" in model.fails("ask", **call | {"payload": {"n": 2}})
    assert reviewer.claim_all() == []


@both_ways
def test_service_gets_its_answer_without_a_report(
    ci: Caller, reviewer: ToolCaller, while_waiting: WhileWaiting, target: dict[str, str]
) -> None:
    service = ToolCaller(ci, "project=main")
    asked = service.ok("ask", payload={}, seconds=0, **target)
    assert "inbox" not in asked["next"]
    while_waiting(lambda: answer(reviewer, 7))
    assert service.content(fetch(service, asked, seconds=55))["result"] == 7


def test_type_defaults_to_the_payloads_and_then_to_request(model: ToolCaller, bob: Caller) -> None:
    for arguments in ({"payload": {}}, {"payload": {"type": "a"}}, {"payload": {}, "type": "b"}):
        model.ok("ask", to="bob", seconds=0, **arguments)
    assert [event["type"] for event in bob.claim()] == ["request", "a", "b"]


def test_ask_needs_a_target(model: ToolCaller) -> None:
    assert "missing. Give either to or capability" in model.fails("ask", payload={})
    unroutable = model.ok("ask", payload={}, **BY_CAPABILITY)
    assert (unroutable["status"], "Call agents" in unroutable["next"]) == ("unroutable", True)


def test_type_of_an_assignment_goes_into_its_payload(
    model: ToolCaller, reviewer: ToolCaller
) -> None:
    for payload in ({}, {"n": 2**70}, {"type": "t"}):
        model.ok("ask", payload=payload, type="t", seconds=0, **BY_CAPABILITY)
        assert reviewer.content(reviewer.claim())["payload"] == payload | {"type": "t"}
    assert "differ" in model.fails("ask", payload={"type": "u"}, type="t", **BY_CAPABILITY)


@both_ways
def test_ask_takes_a_deadline(
    model: ToolCaller, reviewer: ToolCaller, target: dict[str, str]
) -> None:
    model.ok("ask", payload={}, seconds=0, deadline_seconds=600, **target)
    assert "expires_at" in reviewer.claim()


def test_receipt_follows_an_assignment_to_the_next_agent(
    world: World, model: ToolCaller, bob: Caller
) -> None:
    peers = {
        peer.id: ToolCaller(peer) for peer in (bob, world.agent("acme", "carol", verbs("main")))
    }
    asked = model.ok("ask", payload={}, to=["bob", "carol"], seconds=0, unread_timeout_seconds=600)
    first = peers.pop(asked["recipient_id"])
    first.ok("reject", lease=first.claim()["lease"], reason="no")
    assert fetch(model, asked)["status"] == "assigned"
    answer(*peers.values(), 7)
    assert model.content(fetch(model, asked))["result"] == 7


def test_late_report_of_an_assignment_names_the_request_and_the_last_error(
    model: ToolCaller, alice: Caller, reviewer: ToolCaller
) -> None:
    alice.publish(alice)
    model.claim()
    asked = model.ok("ask", payload={}, seconds=0, **BY_CAPABILITY)
    assert "No claimed event waits for this answer" in asked["next"]
    while leases := reviewer.claim_all():
        reviewer.ok("release", lease=leases[0]["lease"], error="THEIRS is down", delay_seconds=0)
    report = model.claim()
    assert report["request_event_id"] == asked["event_id"]
    for content in (model.content(report)["request"], model.content(fetch(model, asked))):
        assert content["last_error"]["message"] == "THEIRS is down"


def test_report_names_the_task_that_caused_its_request(
    model: ToolCaller, alice: Caller, reviewer: ToolCaller
) -> None:
    alice.publish(alice)
    task_id = get_event_id(model.claim())
    alice.publish(reviewer.caller, report=["completed"], causation_id=task_id)
    answer(reviewer)
    assert model.claim()["task_event_id"] == task_id


def test_report_shows_no_free_text_as_its_task(model: ToolCaller, reviewer: ToolCaller) -> None:
    model.caller.publish(reviewer.caller, report=["completed"], causation_id="THEIRS")
    answer(reviewer)
    assert "task_event_id" not in model.claim()


def test_report_arrives_even_if_its_request_cannot_be_read(
    world: World, model: ToolCaller, reviewer: ToolCaller
) -> None:
    asked = model.ok("ask", payload={}, to="bob", seconds=0)
    answer(reviewer)
    report = ToolCaller(world.narrowed(model.caller, verbs("main", "claim"))).claim()
    assert report["request_event_id"] == asked["event_id"]
    assert "request" not in model.content(report)


def test_receipt_between_attempts_has_one_status(model: ToolCaller, reviewer: ToolCaller) -> None:
    asked = model.ok("ask", payload={}, to="bob", seconds=0)
    reviewer.ok("release", lease=reviewer.claim()["lease"], error="down", delay_seconds=600)
    assert fetch(model, asked)["status"] == "pending"
    assert "a retry will follow" in model.text
    assert "claimed" not in model.text


def test_agents_marks_the_caller(model: ToolCaller, bob: Caller) -> None:
    assert [entry.get("is_you") for entry in model.content(model.ok("agents"))] == [True, None]


def test_ask_by_capability_skips_the_asker(
    model: ToolCaller, reviewer: ToolCaller, alice: Caller, admin: Caller
) -> None:
    admin.call("PATCH", f"admin/agents/{alice.id}", json={"capabilities": ["review", "own"]})
    for key in ("first", "second", "second"):
        model.ok("ask", payload={}, seconds=0, idempotency_key=key, **BY_CAPABILITY)
    assert alice.claim() == []
    answer(reviewer)
    answer(reviewer)
    assert model.ok("ask", payload={}, seconds=0, capability="own")["status"] == "unroutable"
