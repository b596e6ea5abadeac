"""Test the form that sends a test event."""

from __future__ import annotations

import pytest
from werkzeug.test import TestResponse

from tests.blueprints.console.support.browser import Browser, actions, audit_entries, signed_in
from tests.support.world import Caller, World, unknown_id, verbs

PATH = "/events/new"


def send(browser: Browser, agent: Caller, **typed: str) -> TestResponse:
    browser.get(f"{PATH}?agent_id={agent.id}")
    return browser.send(PATH, **{"project": "main", **typed})


def list_options(browser: Browser) -> list[str]:
    options = browser.page.one("select", name="project").all("option")
    return [option.attributes["value"] for option in options]


def test_event_is_sent_once_and_audited(world: World, admin: Browser, alice: Caller) -> None:
    admin.get(f"{PATH}?agent_id={alice.id}")
    typed = {"project": "main", "payload": '{"price": 1.10}', "correlation_id": "order-7"}
    form = admin.page.form(PATH) | typed
    first, second = (admin.post(PATH, form).headers["Location"] for _ in range(2))
    (event,) = alice.claim(limit=2)
    assert first == second == f"/events/{event['event_id']}"
    assert (event["type"], event["correlation_id"]) == ("test.hello", "order-7")
    assert (event["producer"]["kind"], event["producer"]["name"]) == ("member", "member")
    assert '{"price": 1.10}' in alice.get(f"A/inbox/{event['event_id']}").text
    (entry,) = [entry for entry in audit_entries(world) if entry.action == "event.send"]
    assert (entry.target, entry.reason) == (event["event_id"], f"to {alice.id} in main")
    admin.get(first)
    assert "admin@example.com (member)" in admin.page.text
    assert "admin@example.com" not in str(event)


def test_delay_schedules_the_event(world: World, admin: Browser, alice: Caller) -> None:
    assert send(admin, alice, delay_seconds="60").status_code == 303
    assert alice.claim() == []
    world.pass_time(61)
    assert len(alice.claim()) == 1


@pytest.mark.parametrize(
    ("field", "text", "message"),
    [
        ("payload", '{\n  "a": }', "Line 2, column 8"),
        ("payload", "[]", "must be a JSON object"),
        ("payload", '{"a": "\\ud800"}', "not valid JSON"),
        ("payload", '{"type": "delivery_report"}', "reserved"),
        ("type", "restante.notice", "reserved"),
        ("type", "", "1 to 128 characters"),
        ("recipient", "nobody", "No agent has this name"),
        ("project", "other", "cannot receive events"),
        ("project", "unknown", "not a project"),
        ("ordering_key", "a\0b", "control characters"),
        ("delay_seconds", "nan", "Enter a number"),
        ("delay_seconds", "9" * 12, "at most"),
    ],
)
def test_invalid_field_is_named_and_kept(
    world: World, admin: Browser, alice: Caller, field: str, text: str, message: str
) -> None:
    assert send(admin, alice, **{field: text}).status_code == 422
    assert message in admin.page.one("p", id=f"error-{field}").text
    assert admin.page.form(PATH).get(field, text) == text
    assert ("event.send", "done") not in actions(world)


def test_full_inbox_rejects_the_event(admin: Browser, alice: Caller) -> None:
    settings = f"/inboxes/{alice.id}/settings"
    admin.get(settings)
    admin.send(settings, max_pending="1")
    assert [send(admin, alice).status_code for _ in range(2)] == [303, 429]
    assert "limit of pending events" in admin.page.text
    assert len(alice.claim(limit=2)) == 1


def test_form_offers_projects_in_which_the_agent_can_claim(
    world: World, admin: Browser, alice: Caller
) -> None:
    admin.get(f"{PATH}?agent_id={alice.id}&project=other")
    assert list_options(admin) == ["main"]
    assert "cannot claim events in other" in admin.page.text
    world.agent("acme", "reader", verbs("other", "read"))
    admin.get(f"{PATH}?recipient=reader")
    assert list_options(admin) == ["other"]
    assert "can read events but cannot claim them" in admin.page.text


def test_agent_of_another_tenant_is_unknown(world: World, admin: Browser, alice: Caller) -> None:
    world.tenant("rival", "main")
    for agent_id in (world.agent("rival", "spy", verbs("main")).id, unknown_id("agt")):
        assert admin.get(f"{PATH}?agent_id={agent_id}").status_code == 404
        assert send(admin, alice, recipient=agent_id).status_code == 422
        assert "No agent has this name" in admin.page.text


def test_operator_cannot_send_events(world: World, alice: Caller) -> None:
    browser = signed_in(world)
    assert PATH not in browser.get(f"/inboxes/{alice.id}").text
    assert browser.get(PATH).status_code == 403
