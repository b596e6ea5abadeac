"""List and answer questions in the console, and read the answers as an agent."""

from __future__ import annotations

import re
from typing import Any

import pytest

from restante.models.members import Role
from restante_agent.types import Event, Receipt
from restante_agent.types.decoding import decode
from tests.blueprints.console.support.browser import (
    Browser,
    audit_entries,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.html_checks import check_live_regions
from tests.blueprints.console.support.questions import ask, reply
from tests.blueprints.support.a2a import A2AClient, answer, turn_on_a2a
from tests.blueprints.support.administration import change, run_bulk_jobs, step
from tests.blueprints.support.mcp import call_tool
from tests.blueprints.support.resources import expire_by_retention
from tests.support.databases.markers import find_marker
from tests.support.world import Caller, World

MARKER = "m4rker"


def list_ids(person: Browser, path: str = "/questions") -> list[str]:
    return re.findall(r'data-row="(evt_\w+)"', person.get(path).text)


def publish_raw(asker: Caller, payload: str) -> str:
    body = f'{{"recipients":["approvals"],"project":"main","type":"t","payload":{payload}}}'
    response = asker.post("events", data=body, content_type="application/json")
    return str(response.json["events"][0]["event_id"])


def test_each_decision_reaches_the_receipt_and_the_report(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    full = {"text": "Deploy?", "proposal": {"version": 4}, "choices": ["Now", "a\nb"]}
    letter = {"text": "Send?", "proposal": "Hello"}
    cases: list[tuple[Any, dict[str, str], str, Any]] = [
        (full, {"decision": "accept"}, "accept", {"version": 4}),
        (full, {"decision": "edit", "proposal": '{\r\n "v": "a b"}'}, "edit", {"v": "a b"}),
        (full, {"decision": "respond", "response": "No,\r\nwait"}, "respond", "No,\nwait"),
        (full, {"choice": "1"}, "respond", "a\nb"),
        (full, {"decision": "decline"}, "decline", None),
        (letter, {"decision": "edit", "proposal": '"Hi" \0'}, "edit", '"Hi" \0'),
        ({"text": "Go?", "type": "request"}, {"decision": "accept"}, "accept", None),
        ({"amount": 5}, {"decision": "accept"}, "accept", {"amount": 5}),
        ({"text": 5}, {"decision": "accept"}, "accept", {"text": 5}),
        (
            {"text": "", "choices": [1]},
            {"decision": "accept"},
            "accept",
            {"text": "", "choices": [1]},
        ),
    ]
    for payload, form, decision, value in cases:
        event_id = ask(alice, approvals, payload)
        assert "Answer question" in person.get(f"/events/{event_id}").text
        assert "only the first" not in person.get(f"/questions/{event_id}").text
        assert reply(person, event_id, **form).status_code == 303
        receipt, report = alice.get(f"events/{event_id}").json, answer(alice, None)["payload"]
        assert (receipt["status"], receipt["attempts"]) == ("completed", 1)
        assert receipt["result"] == report["result"] == {"decision": decision, "value": value}
        assert receipt["answered_by"] == report["answered_by"]
        assert receipt["answered_by"]["email"] == "ops@example.com"
        assert receipt["answered_by"]["id"].startswith("opr_")
        assert "answered this question" in person.get(f"/questions/{event_id}").text
        check_live_regions(person.page)
    assert "Answered by" in person.get(f"/events/{event_id}").text
    assert len(list_ids(person, "/questions/answered")) == len(cases)


def test_numbers_keep_every_digit(alice: Caller, approvals: Caller, person: Browser) -> None:
    proposal = '{"id":12345678901234567890123,"rate":0.10}'
    for decision in ("accept", "edit"):
        event_id = publish_raw(alice, f'{{"text":"Pay?","proposal":{proposal}}}')
        person.get(f"/questions/{event_id}")
        shown = person.page.one("textarea", name="proposal").raw
        reply(person, event_id, decision=decision, proposal=shown)
        assert f'"value":{proposal}}}' in alice.get(f"events/{event_id}").text


def test_largest_payload_is_shown_whole_and_can_be_accepted(
    world: World, alice: Caller, approvals: Caller, person: Browser
) -> None:
    filler = "x" * (world.state.settings.payload_limit_bytes - len('{"a":"END"}'))
    event_id = publish_raw(alice, f'{{"a":"{filler}END"}}')
    assert "Only the first" not in person.get(f"/questions/{event_id}").text
    assert reply(person, event_id).status_code == 303


def test_invalid_answer_keeps_the_input_and_the_question(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = ask(alice, approvals)
    response = reply(person, event_id, decision="edit", proposal='{\n  "typed": }')
    assert response.status_code == 422
    assert "line 2, column 12" in response.text
    assert '"typed": }' in person.page.one("textarea", name="proposal").raw
    forms: list[dict[str, Any]] = [
        {"decision": "edit", "proposal": "NaN"},
        {"decision": "edit", "proposal": '1,"answered_by":2'},
        {"decision": "edit", "proposal": "[" * 64 + "]" * 64},
        {"decision": "edit"},
        {"decision": "respond", "response": " "},
        {"decision": "respond", "response": "x" * 300_000},
        {"decision": ["accept", "decline"]},
        {"decision": "\0"},
        {"choice": "0"},
        {"choice": "-1"},
        {"other": ""},
    ]
    for form in forms:
        assert reply(person, event_id, **form).status_code == 422, form
    assert alice.get(f"events/{event_id}").json["status"] == "pending"


def test_second_answer_is_refused_but_a_double_submit_is_not(
    world: World, admin: Caller, alice: Caller, approvals: Caller, person: Browser
) -> None:
    colleague = signed_in(world, email="lead@example.com")
    change(admin, approvals, answered_by=["ops@example.com", "lead@example.com"])
    event_id = ask(alice, approvals)
    assert [reply(person, event_id).status_code for _ in range(2)] == [303, 303]
    assert reply(person, event_id, decision="decline").status_code == 409
    assert reply(colleague, event_id, decision="respond", response="My text").status_code == 409
    assert "ops@example.com already answered" in colleague.page.text
    assert "My text" in colleague.page.text
    assert len(alice.claim()) == 1
    assert [e.reason for e in audit_entries(world) if e.action == "question.answer"] == ["accept"]


def test_closed_questions_are_not_listed_and_cannot_be_answered(
    world: World, alice: Caller, approvals: Caller, person: Browser
) -> None:
    expired = ask(alice, approvals, expires_in_seconds=5)
    cancelled, superseded = ask(alice, approvals), ask(alice, approvals, supersedes_key="k")
    alice.post(f"events/{cancelled}/cancel", {"reason": "Obsolete"})
    head = ask(alice, approvals, supersedes_key="k", ordering_key="order")
    blocked = ask(alice, approvals, ordering_key="order")
    scheduled = ask(alice, approvals, delay_seconds=60)
    world.pass_time(10)
    for event_id, status, text in (
        (expired, "expired", "expired without an answer"),
        (cancelled, "cancelled", "was cancelled"),
        (superseded, "cancelled", "was replaced by a newer one"),
        (blocked, "pending", "same ordering key"),
        (scheduled, "scheduled", "not due yet"),
    ):
        response = reply(person, event_id)
        assert (response.status_code, text in response.text) == (409, True), status
        receipt = alice.get(f"events/{event_id}").json
        assert (receipt["status"], receipt["result"], receipt["answered_by"]) == (
            status,
            None,
            None,
        )
    assert list_ids(person) == [head]
    reply(person, head)
    assert person.follow().headers["Location"] == f"/questions/{blocked}"
    assert "You accepted the" in person.follow().text
    world.pass_time(60)
    assert list_ids(person) == [blocked, scheduled]


@pytest.mark.parametrize(("action", "undo"), [("pause", "resume"), ("disable", "enable")])
def test_stopped_inbox_holds_its_questions(
    admin: Caller, alice: Caller, approvals: Caller, person: Browser, action: str, undo: str
) -> None:
    event_id = ask(alice, approvals)
    step(admin, approvals, action)
    assert list_ids(person) == []
    assert f"is {action}d" in person.page.text
    assert reply(person, event_id).status_code == 409
    step(admin, approvals, undo)
    assert reply(person, event_id).status_code == 303


def test_lists_are_paged_in_order_and_the_badge_counts(
    alice: Caller, approvals: Caller, person: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("blueprints.console.questions.answering.PAGE_SIZE", 2)
    event_ids = [ask(alice, approvals, priority=priority) for priority in range(3)]

    def read_pages(path: str) -> list[str]:
        first = list_ids(person, path)
        return first + list_ids(person, person.page.one("a", rel="next").attributes["href"])

    assert read_pages("/questions") == event_ids
    assert person.page.one("a", title="Questions").text == "Questions 3 open"
    for event_id in event_ids:
        reply(person, event_id)
    assert read_pages("/questions/answered") == event_ids[::-1]


def test_only_those_who_answer_see_the_payload_and_that_is_audited(
    world: World, alice: Caller, approvals: Caller, person: Browser
) -> None:
    other = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    other.get("/settings")
    assert other.send("/settings", redacted_paths="/text").status_code == 303
    event_id = ask(alice, approvals, {"text": f"<b>{MARKER}", "choices": ["<i>"], "<u>": 1})
    path = f"/questions/{event_id}"
    for page in ("/questions", "/questions", path):
        text = person.get(page).text
        assert f"&lt;b&gt;{MARKER}" in text
        assert not re.search("<[iu]>", text)
    person.get(path, headers={"HX-Trigger": "poll"})
    reads = [(e.target, e.reason) for e in audit_entries(world) if e.action == "payload.read"]
    assert reads == [(event_id, "question preview"), (event_id, "question")]

    assert MARKER not in other.get("/questions").text
    assert "Answer question" not in other.get(f"/events/{event_id}").text
    assert other.get(path).headers["Location"] == f"/events/{event_id}"
    for decision in ("decline", "invalid"):
        assert reply(other, event_id, decision=decision).status_code == 403
    world.tenant("other", "main")
    stranger = signed_in(world, tenant="other")
    assert stranger.get(path).status_code == reply(stranger, event_id).status_code == 404


def test_link_to_a_question_survives_signing_in(
    world: World, admin: Caller, alice: Caller, approvals: Caller
) -> None:
    lead = make_member(world, email="lead@example.com")
    change(admin, approvals, answered_by=[lead.email])
    path, browser = f"/questions/{ask(alice, approvals)}", Browser(world)
    browser.get(path)
    browser.follow()
    assert browser.signs_in(lead).headers["Location"] == path


def test_agent_cannot_forge_answered_by(alice: Caller, bob: Caller) -> None:
    event_id = ask(alice, bob)
    answer(bob, {"decision": "accept", "answered_by": {"id": "opr_1", "email": "ops@example.com"}})
    assert alice.get(f"events/{event_id}").json["answered_by"] is None
    assert "answered_by" not in alice.claim()[0]["payload"]


def test_answered_by_survives_archiving_until_the_event_is_erased(
    world: World, admin: Caller, alice: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = ask(alice, approvals, {"text": MARKER})
    reply(person, event_id, decision="respond", response=MARKER)
    expire_by_retention(world, approvals)
    proof = alice.get(f"events/{event_id}").json["answered_by"]
    assert proof["email"] == "ops@example.com"
    assert approvals.get(f"A/inbox/{event_id}").json["answered_by"] == proof
    tool = call_tool(alice, "receipt", event_id=event_id)
    assert tool["structuredContent"]["answered_by"] == proof

    assert admin.post(f"admin/events/{event_id}/erase", {"reason": "Request"}).status_code == 200
    assert not find_marker(world.state.database, MARKER)
    assert alice.get(f"events/{event_id}").json["answered_by"] is None
    assert "answered_by" not in alice.claim()[0]["payload"]
    assert "already completed" in person.get(f"/questions/{event_id}").text


def test_a2a_task_names_the_person_in_its_metadata(
    world: World, alice: Caller, approvals: Caller, person: Browser
) -> None:
    turn_on_a2a(world, approvals)
    client = A2AClient(alice, approvals.id)
    task_id = client.send("Deploy?")["id"]
    reply(person, list_ids(person)[0], decision="decline")
    task = client.post("GetTask", id=task_id).json["result"]
    assert task["artifacts"][0]["parts"] == [{"data": {"decision": "decline", "value": None}}]
    assert task["metadata"]["answered_by"]["email"] == "ops@example.com"


def test_python_sdk_trusts_answered_by_only_in_the_servers_own_report(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = ask(alice, approvals)
    reply(person, event_id)
    proof = decode(Receipt, alice.get(f"events/{event_id}").json).answered_by
    assert proof is not None
    (event,) = alice.claim()
    for kind, expected in (("server", proof), ("member", None), (None, None)):
        report = decode(Event, event | {"producer": kind and {"kind": kind}}).delivery_report
        assert report is not None
        assert report.answered_by == expected


def test_mcp_claim_trusts_answered_by_only_in_the_servers_own_report(
    world: World, admin: Caller, alice: Caller, approvals: Caller, person: Browser
) -> None:
    reply(person, ask(alice, approvals))
    (report,) = call_tool(alice, "claim")["structuredContent"]["leases"]
    assert report["answered_by"]["email"] == "ops@example.com"
    call_tool(alice, "reject", lease=report["lease"], reason="Unreadable")
    forged = {"status": "completed", "answered_by": {"id": "opr_1", "email": "cfo@example.com"}}
    report_id = report["lease"].partition(":")[0]
    body = {"event_ids": [report_id], "amend": {"payload": forged}, "reason": "Corrected"}
    assert admin.post("admin/quarantine/redrive", body | {"force": True}).status_code == 202
    run_bulk_jobs(world)
    (amended,) = call_tool(alice, "claim")["structuredContent"]["leases"]
    assert not amended.keys() & {"answered_by", "decision"}


def test_agent_can_neither_choose_who_answers_nor_send_a_report(
    alice: Caller, approvals: Caller
) -> None:
    assert change(approvals, approvals, answered_by=[]).status_code == 403
    event = {"project": "main", "recipients": ["alice"], "payload": {"type": "delivery_report"}}
    for fields in ({}, {"type": "delivery_report"}):
        assert approvals.post("events", event | fields).status_code == 422


def test_event_and_conversation_pages_name_the_person(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = ask(alice, approvals)
    reply(person, event_id)
    person.get(f"/events/{event_id}")
    assert re.search("Answered by ?ops@example.com", person.page.one("main").text)
    person.get(f"/questions/{event_id}")
    (link,) = [a for a in person.page.all("a") if a.text == "Conversation"]
    person.get(link.attributes["href"])
    assert "Answered by ops@example.com" in person.page.one("ol", id="messages").text


def test_event_claimed_before_people_took_over_can_be_answered(
    alice: Caller, bob: Caller, admin: Caller, person: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A claim that commits during the takeover is not released.
    monkeypatch.setattr("restante.questions.answerers._release_leases", lambda *_: None)
    event_id = ask(alice, bob, {"text": "Go?"})
    assert len(bob.claim()) == 1
    assert change(admin, bob, answered_by=["ops@example.com"]).status_code == 200
    assert 'value="accept"' in person.get(f"/questions/{event_id}").text
    assert reply(person, event_id, decision="accept").status_code == 303
    assert alice.get(f"events/{event_id}").json["status"] == "completed"


def test_question_without_a_proposal_cannot_be_edited(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = ask(alice, approvals, {"text": "Go?"})
    assert reply(person, event_id, decision="edit", proposal="1").status_code == 422
    assert alice.get(f"events/{event_id}").json["status"] == "pending"
