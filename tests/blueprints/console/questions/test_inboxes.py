"""Choose who answers an inbox, and keep machines out of it."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, make_member, signed_in
from tests.blueprints.console.support.questions import ask, reply
from tests.blueprints.support.administration import audited, change
from tests.blueprints.support.mcp import send
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick

NEW = "/questions/inboxes/new"


def test_answered_by_is_normalised_and_audited_once(
    world: World, admin: Caller, alice: Caller, person: Browser
) -> None:
    for emails in (["OPS@example.com", "ops@example.com"], ["ops@example.com"]):
        assert change(admin, alice, answered_by=emails).json["answered_by"] == ["ops@example.com"]
    listed = admin.get("admin/agents").json["agents"]
    assert [agent["answered_by"] for agent in listed] == [["ops@example.com"]]
    assert change(admin, alice, answered_by=[], max_pending=5).json["answered_by"] == []
    assert [reason for _, _, reason in audited(world, by=admin)] == [
        "answered_by added ops@example.com",
        "answered_by removed ops@example.com",
        "max_pending 5",
    ]


def test_answered_by_accepts_only_members_of_the_tenant(
    world: World, admin: Caller, alice: Caller, person: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.tenant("other", "main")
    make_member(world, "other", email="stranger@example.com")
    emails = ["ops@example.com", "stranger@example.com", "no address"]
    assert pointers(change(admin, alice, answered_by=emails)) == [
        "/answered_by/1",
        "/answered_by/2",
    ]
    assert pointers(change(admin, alice, answered_by=emails[:1] * 101)) == ["/answered_by"]
    monkeypatch.setattr("restante.questions.answerers.MAX_INBOXES", 0)
    assert pointers(change(admin, alice, answered_by=emails[:1])) == ["/answered_by/0"]
    assert admin.get(f"admin/agents/{alice.id}").json["answered_by"] == []


def test_existing_token_and_lease_stop_working_at_once(
    admin: Caller, alice: Caller, bob: Caller, person: Browser
) -> None:
    event_id, second_id = ask(alice, bob, max_attempts=1), ask(alice, bob)
    held = {"claim_generation": bob.claim(limit=1)[0]["claim_generation"]}
    change(admin, bob, answered_by=["ops@example.com"])
    acks = [{"event_id": event_id, **held}]
    requests: list[tuple[str, dict[str, Any]]] = [
        ("claim", {}),
        ("claim", {"wait_seconds": 20, "projects": ["main"]}),
        ("claim", {"ack": acks}),
        ("settle", {"ack": acks}),
        ("turn", {"ack": acks, "memory": [{"project": "main", "key": "k", "value": 1}]}),
        ("commit", {"through_cursor": 2}),
        ("release", {"consumer": "laptop"}),
        (f"{event_id}/reject", held | {"reason": "No."}),
        *((f"{event_id}/{action}", held) for action in ("ack", "release", "renew")),
    ]
    for path, body in requests:
        response = bob.post(f"A/inbox/{path}", body)
        assert response.status_code == 403, path
        assert "People answer this inbox" in response.json["detail"], path
    assert "People answer" in send(bob, "tools/call", {"name": "claim", "arguments": {}}).text

    assert event_id in person.get("/questions").text
    assert reply(person, event_id).status_code == 303
    assert alice.get(f"events/{event_id}").json["attempts"] == 1
    change(admin, bob, answered_by=[])
    assert reply(person, second_id).status_code == 403
    assert [event["event_id"] for event in bob.claim()] == [second_id]


def test_inbox_is_shown_as_answered_by_people_and_gets_no_assignments(
    alice: Caller, approvals: Caller, person: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    ask(alice, approvals)
    directory = alice.get("agents")
    modes = {entry["name"]: entry["presence"]["mode"] for entry in directory.json["agents"]}
    assert modes["approvals"] == "people"
    assert "@" not in directory.text
    assert "Answered by people" in person.get("/inboxes").text
    monkeypatch.setattr("restante.reporting.inboxes.backlogs.LONG_WAIT", timedelta(0))
    assert "offline and has" not in person.get("/overview").text
    work = {"project": "main", "candidates": ["approvals"], "payload": {}}
    assert alice.post("assignments", work).json["state"] == "unroutable"


def test_admin_creates_a_question_inbox_without_credentials(
    world: World, admin: Caller, alice: Caller, person: Browser
) -> None:
    assert person.get(NEW).status_code == 403
    browser = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    assert NEW in browser.get("/questions").text
    browser.get(NEW)
    for invalid in ({"answered_by": "typo@example.com"}, {"answered_by": ""}, {"project": "\0"}):
        assert browser.send(NEW, name="approvals", **invalid).status_code == 422
        browser.get(NEW)
    assert browser.send(NEW, name="alice").status_code == 422
    form = browser.page.form(NEW) | {"name": "approvals"}
    assert [browser.post(NEW, form).status_code for _ in range(2)] == [303, 303]
    assert "Question inbox created." in browser.follow().text
    (agent,) = admin.get("admin/agents?name=approvals").json["agents"]
    assert admin.get(f"admin/agents/{agent['agent_id']}/credentials").json["credentials"] == []
    (event,) = alice.publish(recipients=["approvals"])
    assert reply(browser, event["event_id"]).status_code == 303


def test_changing_the_people_needs_an_admin_with_a_recent_sign_in(
    world: World, admin: Caller, alice: Caller, person: Browser
) -> None:
    action, settings = f"/inboxes/{alice.id}/answerers", f"/inboxes/{alice.id}/settings"
    assert person.post(action, {"csrf": person.token(), "answered_by": ""}).status_code == 403
    browser = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    browser.get(settings)
    stale_form = browser.page.form(action)
    assert browser.send(action, answered_by="typo@example.com").status_code == 422
    assert "typo@example.com is not a member" in browser.page.text
    assert browser.send(action, answered_by="ops@example.com\r\n").status_code == 303
    stale_form["answered_by"] = "admin@example.com"
    assert browser.post(action, stale_form).status_code == 409
    world.pass_time(20 * 60)
    assert browser.send(action).headers["Location"].startswith("/sign-in/again")
    assert admin.get(f"admin/agents/{alice.id}").json["answered_by"] == ["ops@example.com"]


def test_new_inbox_form_preselects_the_oldest_project(world: World, admin: Caller) -> None:
    assert admin.post("admin/projects", {"slug": "billing"}).status_code == 201
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get(NEW)
    options = browser.page.one("select", id="project").all("option")
    assert [option.text for option in options if "selected" in option.attributes] == ["main"]
    browser.submit(NEW, name="replies", project="main")
    assert "Agents in the project main can now send questions" in browser.page.text
