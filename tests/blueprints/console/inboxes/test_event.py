"""Test an event's page (timeline, payload, amend, republish) and search."""

from __future__ import annotations

import json

import pytest

from blueprints.console.common.json_viewer import MAX_TREE_BYTES, format_json
from blueprints.console.quarantine.amend import validate_json
from restante.models.members import Role
from tests.blueprints.console.support.browser import (
    actions,
    add_colleague,
    audit_entries,
    signed_in,
)
from tests.blueprints.console.support.escaping import ATTACKS, skeleton
from tests.blueprints.console.support.html import parse
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.support.events import quarantine_events
from tests.blueprints.support.resources import expire_by_retention
from tests.support.world import Caller, World, unknown_id, verbs


def test_link_from_another_site_shows_the_timeline_but_no_payload(
    world: World, alice: Caller, bob: Caller
) -> None:
    (event,) = quarantine_events(alice, bob, "not for me")
    browser = signed_in(world)
    browser.get(f"/events/{event}", headers={"Sec-Fetch-Site": "cross-site"})
    page = browser.page
    actual = [li.one("strong").text for li in page.one("ol", **{"class": "timeline"}).all("li")]
    assert actual == [
        "Published",
        "First claimed",
        "Rejected",
        "Quarantined: rejected",
        "Waiting to be redriven or discarded",
    ]
    assert page.json_texts() == []
    assert ("payload.read", "done") not in actions(world)
    browser.submit(f"/events/{event}/payload#payload")
    assert browser.answer.status_code == 200
    assert browser.page.json_texts() == ['{"n": 1}']
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.target) == ("payload.read", event)
    response = browser.get(f"/events/{event}/payload")  # The Back button, or a pasted URL.
    assert (response.status_code, response.headers["Location"]) == (303, f"/events/{event}")
    assert audit_entries(world)[-1] == entry


def test_claimed_event_shows_holder_and_remaining_lease(
    world: World, alice: Caller, bob: Caller
) -> None:
    """The agent's name is used when the consumer has none."""
    ids = [bob.publish(alice)[0]["event_id"] for _ in range(2)]
    alice.claim(limit=1, lease_seconds=600)
    browser = signed_in(world)
    browser.get(f"/events/{ids[0]}")
    last = browser.page.one("ol", **{"class": "timeline"}).all("li")[-1]
    assert last.one("strong").text.startswith("alice is processing the event. Lease expires in ")
    assert "Claimed by alice, lease expires in" in browser.page.one("section", id="facts").text
    assert "open" not in browser.page.one("details", **{"class": "confirm"}).attributes
    browser.get(f"/events/{ids[0]}/cancel")
    confirmation = browser.page.one("details", **{"class": "confirm"})
    assert "open" in confirmation.attributes
    assert "alice will be asked to stop" in confirmation.text
    browser.get(f"/events/{ids[1]}/cancel")
    assert (
        "The agent will not process this event"
        in browser.page.one("details", **{"class": "confirm"}).text
    )
    assert "Claimed by" not in browser.page.text


def test_payload_can_be_downloaded(world: World, alice: Caller, bob: Caller) -> None:
    (event,) = bob.publish(alice, payload={"type": 'x"\r\nHX-Redirect: //evil.example', "é": 1})
    browser = signed_in(world)
    browser.get(f"/events/{event['event_id']}")
    response = browser.send(f"/events/{event['event_id']}/raw")
    assert response.headers["Content-Disposition"] == (
        f'attachment; filename="{event["event_id"]}.json"'
    )
    assert response.mimetype == "application/json"
    assert response.headers["Cache-Control"] == "no-store"
    assert not [value for _, value in response.headers if "evil" in value]
    assert response.get_json()["é"] == 1
    assert audit_entries(world)[-1].action == "payload.read"


def test_a_completed_event_has_no_payload(world: World, alice: Caller, bob: Caller) -> None:
    world.keep_no_payloads()
    bob.publish(alice)
    (event,) = alice.claim()
    alice.post(f"A/inbox/{event['event_id']}/ack", {"claim_generation": event["claim_generation"]})
    browser = signed_in(world)
    browser.get(f"/events/{event['event_id']}")
    assert "The payload was deleted on completion." in browser.page.text
    assert "Show payload" not in browser.page.buttons()
    form = {"csrf": browser.token()}
    assert browser.post(f"/events/{event['event_id']}/raw", form).status_code == 404


def test_amend_validates_previews_and_creates_a_correction(
    world: World, alice: Caller, bob: Caller
) -> None:
    add_colleague(world)
    (event,) = quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    path = f"/events/{event}/amend"
    browser.get(f"/events/{event}")
    check_style_size(browser.page)
    check_markup(browser.page)
    browser.submit(path)
    check_style_size(browser.page)
    assert browser.page.form(path)["payload"] == '{\n  "n": 1\n}'
    browser.send(path, step="check", payload='{\r\n  "n":\r\n}')
    assert browser.answer.status_code == 422
    assert browser.page.one("div", role="alert").text.startswith("Line 3, column 1:")
    browser.send(path, step="check", payload='{\r\n  "n": 2\r\n}')
    lines = [(li.attributes.get("class"), li.raw) for li in browser.page.all("li")]
    assert ("removed", '-  "n": 1') in lines
    assert ("added", '+  "n": 2') in lines
    browser.send(path, step="go")
    assert (browser.answer.status_code, "Enter a reason" in browser.page.text) == (422, True)
    form = {**browser.page.form(path), "step": "go", "audit_reason": "a slip of the producer"}
    location = browser.post(path, form).headers["Location"]
    assert browser.post(path, form).headers["Location"] == location
    (claimed,) = alice.claim()
    assert (claimed["payload"], claimed["corrects"]) == ({"n": 2}, event)
    browser.get(f"/events/{event}")
    assert "A corrected event replaced this event" in browser.page.text
    correction = f"/events/{claimed['event_id']}"
    assert location == correction
    assert actions(world).count(("event.amend", "done")) == 1
    assert correction in [a.attributes["href"] for a in browser.page.all("a")]
    browser.get(correction)
    assert f"/events/{event}" in [a.attributes["href"] for a in browser.page.all("a")]
    again = browser.post(path, {"csrf": browser.token()})
    assert again.status_code == 409


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "Line 1, column 1"),
        ("[]", "a JSON object"),
        ('{"a": NaN}', "not valid JSON"),
        ('{"a": "\\ud800"}', "not valid JSON"),
        ('{"a": ' + "[" * 64 + "]" * 64 + "}", "more than 64 levels"),
        ('{"a": ' + "[" * 100_000 + "]" * 100_000 + "}", "more than 64 levels"),
        ('{"a": "' + "x" * 300_000 + '"}', "262,144 bytes"),
        ('{"a"\n 1}', "Line 2, column 2"),
    ],
)
def test_invalid_payload_error_names_the_problem(text: str, said: str) -> None:
    assert said in str(validate_json(text, max_bytes=262_144))


def test_numbers_are_shown_as_they_were_received() -> None:
    shown = format_json(rb'{"a":[1.50,{},[]],"b":"x\"{,"}')
    assert shown == '{\n  "a": [\n    1.50,\n    {},\n    []\n  ],\n  "b": "x\\"{,"\n}'
    assert format_json(b"\xff") == "\\xff"


def test_large_payload_is_truncated(world: World, alice: Caller, bob: Caller) -> None:
    (event,) = bob.publish(alice, payload={"type": "large", "text": "<&" * 100_000})
    browser = signed_in(world)
    browser.get(f"/events/{event['event_id']}")
    browser.submit(f"/events/{event['event_id']}/payload#payload")
    assert browser.answer.status_code == 200
    assert len(browser.answer.data) < 1_300_000
    assert len(browser.page.one("div", **{"class": "json-tree"}).raw) < MAX_TREE_BYTES + 100
    assert "The tree shows only the first values" in browser.page.text
    assert json.loads(browser.page.json_texts()[0])["text"] == "<&" * 100_000


@pytest.mark.slow
@pytest.mark.parametrize("attack", ATTACKS)
def test_event_fields_are_escaped(world: World, attack: str) -> None:
    """Hostile and harmless field values must produce the same elements."""
    shapes, published = [], []
    agents = {name: world.agent("acme", name, verbs("main")) for name in ("harmless", "hostile")}
    for name, text in (("harmless", "harmless"), ("hostile", attack)):
        agent = agents[name]
        fields = {
            "type": text[:100],
            "payload": {"type": text[:100], "note": text},
            "correlation_id": f"{name}{text}"[:128],
            "ordering_key": text,
        }
        (event,) = agent.publish(agent, **fields)
        (held,) = agent.claim()
        error = {"claim_generation": held["claim_generation"], "reason": text}
        agent.post(f"A/inbox/{event['event_id']}/reject", error)
        published.append((name, text, fields, event))
    for name, text, fields, event in published:  # The filters suggest the values of both events.
        browser = signed_in(world, email=f"{name}@example.com")
        pages = [f"/events/{event['event_id']}", "/quarantine/events?recipient=" + name]
        shown = [parse(browser.get(path).text) for path in pages]
        browser.get(f"/search?q={name}")
        browser.get(pages[0])
        shown.append(browser.page)
        browser.submit(f"{pages[0]}/amend")
        shown.append(browser.page)
        browser.get("/search", query_string={"q": fields["correlation_id"]})
        assert browser.answer.status_code == 200
        shown.append(browser.page)
        shapes.append([skeleton(page) for page in shown])
        if text == attack:
            assert " ".join(attack.split())[:80] in shown[0].text
    assert shapes[0] == shapes[1]


def test_events_of_other_tenants_return_404(world: World, alice: Caller, bob: Caller) -> None:
    (event,) = quarantine_events(alice, bob, "x")
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    for named in (event, unknown_id("evt"), "evt_x", "x"):
        assert rival.get(f"/events/{named}").status_code == 404
        assert rival.heading == "Page not found"
        for part in ("payload", "raw", "amend"):
            form = {"csrf": rival.token(), "step": "go", "payload": "{}", "audit_reason": "w"}
            assert rival.post(f"/events/{named}/{part}", form).status_code == 404, (named, part)
    for q in (event, alice.id, "alice"):
        assert "No results for" in rival.get("/search", query_string={"q": q}).text, q
    assert ("payload.read", "done") not in actions(world)
    assert alice.get(f"A/inbox/{event}").json["status"] == "quarantined"


def test_long_thread_links_to_the_conversation(world: World, alice: Caller, bob: Caller) -> None:
    for _ in range(21):
        (event,) = bob.publish(alice, correlation_id="order 7")
    browser = signed_in(world)
    browser.get(f"/events/{event['event_id']}")
    assert "Conversation 20+ events" in browser.page.text
    (more,) = [item for item in browser.page.all("a") if item.text == "View conversation"]
    browser.get(more.attributes["href"].partition("#")[0])
    assert "21 events" in browser.page.text
    assert browser.page.one("li", id=event["event_id"])


def test_amend_marks_coarse_diff_and_skips_invalid_json(
    world: World, alice: Caller, bob: Caller
) -> None:
    (event,) = quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    path = f"/events/{event}/amend"
    browser.get(f"/events/{event}")
    browser.submit(path)
    many = '{"a": [\n' + "1,\n" * 5_000
    browser.send(path, step="check", payload=many + "1]}")
    assert "Too many lines differ" in browser.page.text
    browser.send(path, step="check", payload=many, audit_reason="a reason")
    assert browser.answer.status_code == 422
    assert browser.page.all("ol", **{"class": "diff"}) == []
    assert "The payload is unchanged" not in browser.page.text


def test_event_that_expired_through_retention_is_republished_once(
    world: World, alice: Caller, bob: Caller
) -> None:
    add_colleague(world)
    path = f"/events/{bob.publish(alice)[0]['event_id']}"
    browser = signed_in(world)
    browser.get(path)
    assert "Republish event" not in browser.page.buttons()
    form = {"csrf": browser.token(), "audit_reason": "The agent is back."}
    assert browser.post(f"{path}/republish", form).status_code == 409
    expire_by_retention(world, alice)
    browser.get(path)
    assert "expired at the end of the retention period" in browser.page.one("div", id="banner").text
    assert browser.send(f"{path}/republish", audit_reason=" ").status_code == 422
    clicks = [browser.post(f"{path}/republish", form) for _ in range(2)]
    (copy,) = alice.claim()
    assert [click.headers["Location"] for click in clicks] == [f"/events/{copy['event_id']}"] * 2
    assert actions(world).count(("event.republish", "done")) == 1
    browser.get(path)
    assert "Republish event" not in browser.page.buttons()
    link = browser.page.one("div", id="banner").one("a")
    assert link.attributes["href"] == f"/events/{copy['event_id']}"


@pytest.mark.parametrize(
    ("result", "shown"),
    [(0, "0"), ("", '""'), (["word " * 20_000], '["word word'), ("word " * 9, "word word")],
    ids=["zero", "empty", "long", "text"],
)
def test_any_result_is_shown_and_a_long_one_is_marked_as_cut(
    world: World, alice: Caller, result: object, shown: str
) -> None:
    world.keep_no_payloads()
    event_id = alice.publish(alice)[0]["event_id"]
    alice.claim()
    alice.post(f"A/inbox/{event_id}/ack", {"claim_generation": 1, "result": result})
    browser = signed_in(world)
    response = browser.post(
        f"/events/{event_id}/payload", {"csrf": browser.token()}, follow_redirects=True
    )
    assert browser.page.one("pre").text.startswith(shown)
    assert ("The tree shows only the first values" in response.text) == (len(str(result)) > 65_536)


def test_republish_form_says_whether_the_deadline_is_kept(
    world: World, alice: Caller, bob: Caller
) -> None:
    events = [
        bob.publish(alice, **fields)[0]["event_id"]
        for fields in ({}, {"expires_in_seconds": 3600}, {"expires_in_seconds": 60})
    ]
    expire_by_retention(world, alice)
    world.pass_time(61)
    browser = signed_in(world)
    forms = []
    for event in events:
        browser.get(f"/events/{event}")
        forms.append(browser.page.one("form", action=f"/events/{event}/republish").text)
        browser.send(f"/events/{event}/republish", audit_reason="The agent is back.")
    assert "deadline" not in forms[0]
    assert "has the same deadline" in forms[1]
    assert "will have no deadline" in forms[2]
    assert [copy["expires_at"] is None for copy in alice.claim()] == [True, False, True]


@pytest.mark.parametrize(
    ("reason", "has_link"), [("KeyError", True), ("Error\n  at a.js:1", False)]
)
def test_error_without_a_stack_trace_links_to_the_guide(
    world: World, alice: Caller, bob: Caller, reason: str, *, has_link: bool
) -> None:
    alice.publish(bob)
    (event,) = bob.claim()
    body = {"claim_generation": event["claim_generation"], "reason": reason}
    assert bob.post(f"A/inbox/{event['event_id']}/reject", body).status_code == 200
    browser = signed_in(world)
    browser.get(f"/events/{event['event_id']}")
    guide = "/docs/how-to/find-an-event#read-a-stack-trace"
    assert bool(browser.page.all("a", href=guide)) is has_link


def test_pending_event_shows_its_expiry_by_retention(
    world: World, alice: Caller, bob: Caller
) -> None:
    browser = signed_in(world)
    browser.get(f"/events/{bob.publish(alice)[0]['event_id']}")
    assert "(end of the retention period)" in browser.page.one("section", id="facts").text
