"""Test redaction on console pages, and cancelling and displaying an event."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import actions, add_colleague, signed_in, visit
from tests.blueprints.console.support.payloads import IBAN, open_payload, set_redacted_paths
from tests.blueprints.support.events import quarantine_events, settle_next
from tests.support.world import Caller, World, unknown_id


def test_redacted_values_are_hidden_from_members_only(
    world: World, alice: Caller, bob: Caller
) -> None:
    set_redacted_paths(world, "/customer/iban", "/lines/*/price")
    payload = {"customer": {"id": 7, "iban": IBAN}, "lines": [{"price": 41}, {"price": [42, {}]}]}
    (event,) = bob.publish(alice, payload=payload)
    browser = open_payload(signed_in(world), event["event_id"])
    assert IBAN not in browser.answer.text
    chips = [item.attributes["title"] for item in browser.page.all("span", **{"class": "redacted"})]
    assert chips == ["/customer/iban", "/lines/*/price", "/lines/*/price"]
    assert '"id":7' in browser.page.one("pre").raw
    assert "42" not in browser.page.one("pre").raw
    assert "Download" not in browser.page.buttons()
    assert "bytes" not in browser.page.one("section", id="payload").text
    form = {"csrf": browser.token()}
    response = browser.post(f"/events/{event['event_id']}/raw", form)
    assert (response.status_code, IBAN in response.text) == (403, False)
    assert actions(world)[-1] == ("request.refuse", "refused")
    admin = open_payload(
        signed_in(world, role=Role.TENANT_ADMIN, email="a@example.com"), event["event_id"]
    )
    assert IBAN in admin.page.one("pre").raw
    assert "Download" in admin.page.buttons()
    assert "bytes" in admin.page.one("section", id="payload").text


def test_redaction_hides_the_result_in_a_delivery_report(
    world: World, alice: Caller, bob: Caller
) -> None:
    set_redacted_paths(world, "/n")
    bob.publish(alice, report=["completed"])
    settle_next(alice, "ack", result={"iban": IBAN})
    (report,) = bob.claim()
    browser = open_payload(signed_in(world), report["event_id"])
    assert '"status":"completed"' in browser.page.one("pre").raw
    assert IBAN not in browser.answer.text


@pytest.mark.parametrize("event_type", ["tool.approval", "result.confirmation"])
def test_redaction_hides_what_a_listener_quotes_in_a_question(
    world: World, alice: Caller, bob: Caller, event_type: str
) -> None:
    set_redacted_paths(world, "/iban")
    payload = {"text": f"Pay {IBAN}?", "proposal": {IBAN: "pay"}, "change": [IBAN]}
    (event,) = bob.publish(alice, type=event_type, payload=payload)
    browser = open_payload(signed_in(world), event["event_id"])
    assert "proposal" in browser.page.one("pre").raw
    assert IBAN not in browser.answer.text


@pytest.mark.parametrize("payload", [{"text": IBAN}, {"base64": IBAN}, {"items": [{"iban": IBAN}]}])
def test_redaction_covers_a_webhook_body_that_is_not_an_object(
    world: World, alice: Caller, bob: Caller, payload: object
) -> None:
    set_redacted_paths(world, "/iban")
    (event,) = bob.publish(alice, type="webhook.order", payload=payload)
    assert IBAN not in open_payload(signed_in(world), event["event_id"]).answer.text


def test_redaction_blocks_amend_and_hides_results(world: World, alice: Caller, bob: Caller) -> None:
    set_redacted_paths(world, "/n")
    (event,) = quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    browser.get(f"/events/{event}")
    assert not [item for item in browser.page.buttons() if item.startswith("Amend")]
    assert "Ask a tenant admin to amend" in browser.page.text
    for step in ("", "check", "go"):
        form = {"csrf": browser.token(), "step": step, "payload": "{}", "audit_reason": "w"}
        assert browser.post(f"/events/{event}/amend", form).status_code == 403
        assert "Ask a tenant admin to amend" in browser.page.text
        assert not browser.page.all("textarea", name="payload")
        assert actions(world)[-1] == ("request.refuse", "refused")
    (done,) = bob.publish(alice)
    (held,) = alice.claim()
    settled = {"claim_generation": held["claim_generation"], "result": {"iban": IBAN}}
    assert alice.post(f"A/inbox/{done['event_id']}/ack", settled).status_code == 200
    browser.get(f"/events/{done['event_id']}")
    assert "Only a tenant admin can see the result" in browser.page.text
    response = browser.post(
        f"/events/{done['event_id']}/payload", {"csrf": browser.token()}, follow_redirects=True
    )
    assert IBAN not in response.text
    admin = signed_in(world, role=Role.TENANT_ADMIN, email="a@example.com")
    admin.get(f"/events/{done['event_id']}")
    assert admin.page.one("pre").raw == f'{{"iban": "{IBAN}"}}'


def test_redaction_applies_to_room_posts(world: World, alice: Caller, bob: Caller) -> None:
    set_redacted_paths(world, "/content/iban")
    created = bob.post("rooms", {"project": "main", "name": "r", "members": [alice.id]}).json
    bob.post(f"rooms/{created['room_id']}/posts", {"content": {"iban": IBAN, "n": 1}})
    path = f"/events/{alice.claim()[0]['event_id']}"
    browser = signed_in(world)
    browser.post(f"{path}/payload", {"csrf": browser.token()})
    browser.follow()
    assert '{"iban":"[redacted: /content/iban]","n":1}' in browser.page.json_texts()[0]
    assert IBAN not in browser.answer.text


def test_payload_line_named_by_the_error_is_highlighted(
    world: World, alice: Caller, bob: Caller
) -> None:
    (event,) = bob.publish(alice, payload={"lines": [{"a": 1}, {"b": 2}]})
    (held,) = alice.claim()
    refusal = {"claim_generation": held["claim_generation"], "reason": "no currency at /lines/1"}
    alice.post(f"A/inbox/{event['event_id']}/reject", refusal)
    browser = visit(world, f"/events/{event['event_id']}")
    (line,) = browser.page.all("summary", **{"class": "error-line"})
    (parent,) = [item for item in browser.page.all("details") if line in item.children[:1]]
    assert '"b": 2' in parent.text


def test_an_event_is_cancelled_with_a_reason(world: World, alice: Caller, bob: Caller) -> None:
    add_colleague(world)
    browser = signed_in(world)
    (waits,), (later,) = bob.publish(alice), bob.publish(alice, delay_seconds=600)
    for item in (waits, later):
        path = f"/events/{item['event_id']}"
        browser.get(path)
        browser.send(f"{path}/cancel", audit_reason="")
        assert browser.answer.status_code == 422
        browser.send(f"{path}/cancel", audit_reason="ordered twice")
        assert browser.answer.headers["Location"] == path
        assert actions(world)[-1] == ("event.cancel", "done")
        assert alice.get(f"A/inbox/{item['event_id']}").json["status"] == "cancelled"
        form = {"csrf": browser.token(), "audit_reason": "again"}
        assert browser.post(f"{path}/cancel", form).location == path
    done = bob.publish(alice)[0]["event_id"]
    alice.post(f"A/inbox/{alice.claim()[0]['event_id']}/ack", {"claim_generation": 1})
    assert browser.post(f"/events/{done}/cancel", form).status_code == 409
    world.tenant("rival", "main")
    (mine,) = bob.publish(alice)
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    form = {"csrf": rival.token(), "audit_reason": "theirs"}
    for named in (mine["event_id"], unknown_id("evt"), "x"):
        assert rival.post(f"/events/{named}/cancel", form).status_code == 404
    assert alice.get(f"A/inbox/{mine['event_id']}").json["status"] == "pending"


def test_repeated_failures_are_grouped_and_thread_is_nested(
    world: World, alice: Caller, bob: Caller
) -> None:
    (first,) = bob.publish(alice, correlation_id="c")
    (second,) = bob.publish(bob, correlation_id="c", causation_id=first["event_id"])
    for _ in range(3):
        (held,) = alice.claim(limit=1)
        error = {"code": "E_X", "message": "no field", "outcome": "none"}
        fields = {"claim_generation": held["claim_generation"], "error": error, "delay_seconds": 0}
        alice.post(f"A/inbox/{first['event_id']}/release", fields)
    browser = signed_in(world)
    browser.get(f"/events/{first['event_id']}")
    story = browser.page.one("ol", **{"class": "timeline"})
    actual = [item.text for item in story.all("strong")]
    assert actual[2] == "3 attempts failed: E_X"
    assert story.all("span", **{"class": "chip"})[0].text == "claim 1\N{EN DASH}3"
    assert browser.page.text.count("no field") == 1
    thread = browser.page.one("ol", **{"class": "thread"}).all("a")
    assert [(a.attributes["href"], a.attributes.get("class")) for a in thread] == [
        (f"/events/{first['event_id']}", None),
        (f"/events/{second['event_id']}", "d1"),
    ]
    browser.get(f"/events/{second['event_id']}")
    (cause,) = (a for a in browser.page.all("a") if a.text == "an earlier event")
    assert cause.attributes["href"] == f"/events/{first['event_id']}"


def test_progress_is_hidden_like_a_result(world: World, alice: Caller, bob: Caller) -> None:
    set_redacted_paths(world, "/n")
    event = bob.publish(alice)[0]["event_id"]
    alice.claim()
    alice.post(f"A/inbox/{event}/renew", {"claim_generation": 1, "progress": {"iban": IBAN}})
    assert IBAN not in open_payload(signed_in(world), event).answer.text
    alice.post(f"A/inbox/{event}/ack", {"claim_generation": 1})
    admin = signed_in(world, role=Role.TENANT_ADMIN, email="a@example.com")
    assert IBAN not in admin.get(f"/events/{event}").text
    assert "Show progress" in admin.page.buttons()
    before = actions(world).count(("payload.read", "done"))
    admin.submit(f"/events/{event}/payload#progress")
    assert IBAN in admin.page.one("section", id="progress").text
    assert actions(world).count(("payload.read", "done")) == before + 1


def test_redaction_applies_to_memory_values(world: World, alice: Caller) -> None:
    set_redacted_paths(world, "/customer/iban")
    value = {"customer": {"iban": IBAN, "name": "Acme Ltd"}}
    assert alice.call("PUT", "A/memory/main/k", json={"value": value}).status_code == 200
    for role, sees_all in ((Role.OPERATOR, False), (Role.TENANT_ADMIN, True)):
        browser = signed_in(world, role=role, email=f"{role}@example.com")
        form = {"csrf": browser.token(), "of": "main", "shown": "k"}
        shown = browser.post(f"/inboxes/{alice.id}/memory", form).text
        assert "Acme Ltd" in shown
        assert (IBAN in shown) is sees_all
        assert "\0" not in shown


@pytest.mark.parametrize(
    "payload",
    [
        {"text": "Pay?", "proposal": {"items": [{"iban": IBAN}]}},
        {"text": "Pay?", "proposal": f"Pay to {IBAN}."},
        {"decision": "accept", "value": {"items": [{"iban": IBAN}]}},
        {"items": [{"iban": IBAN}]},
    ],
)
def test_redaction_hides_a_payload_that_a_handler_passes_on(
    world: World, alice: Caller, bob: Caller, payload: object
) -> None:
    (event,) = bob.publish(alice, type="request", payload=payload)
    browser = signed_in(world)
    assert IBAN in open_payload(browser, event["event_id"]).answer.text
    set_redacted_paths(world, "/iban")
    assert IBAN not in open_payload(browser, event["event_id"]).answer.text
