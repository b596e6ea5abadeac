"""Test the conversation page."""

from __future__ import annotations

import pytest

from blueprints.console.inboxes import conversations
from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, actions, audit_entries, signed_in
from tests.blueprints.console.support.escaping import ATTACKS
from tests.blueprints.console.support.html import Element
from tests.blueprints.console.support.html_checks import check_markup
from tests.blueprints.console.support.payloads import (
    CONVERSATION,
    IBAN,
    set_redacted_paths,
    show_contents,
)
from tests.blueprints.support.events import settle_next
from tests.blueprints.support.mcp import call_tool
from tests.blueprints.support.resources import expire_by_retention
from tests.end_to_end.browser.seeded_conversation import CORRELATION_ID, add_conversation
from tests.support.world import Caller, World

READ = ("payload.read", "done")


def list_messages(browser: Browser) -> list[Element]:
    return browser.page.one("ol", id="messages").all("li")


def test_messages_show_parties_outcomes_and_timing(world: World) -> None:
    world.tenant("freight", "dispatch")
    failed_id = add_conversation(world, "freight")
    browser = signed_in(world, tenant="freight")
    browser.get(f"/events/{failed_id}")
    (link,) = [a for a in browser.page.all("a") if a.text == "View conversation"]
    path = link.attributes["href"].partition("#")[0]
    assert path == f"/conversations?correlation_id={CORRELATION_ID}"
    assert "Lisbon" not in browser.get(path).text
    show_contents(browser, path)
    check_markup(browser.page)
    request, question, failed, pending = list_messages(browser)
    assert request.one("h3").text == "booking-agent →to quote-agent"
    assert "Lisbon" in request.json_texts()[0]
    assert "3310.5" in request.json_texts()[1]
    assert "Ran" in request.text
    assert "In reply to #1 quote.requested" in question.text
    assert question.one("p", **{"class": "plain-text"}).text == "No. Keep it dry, though."
    assert failed.one("details", **{"class": "error-summary"}).one("summary").text == (
        "KeyError: 'currency'"
    )
    assert "Waiting since" in pending.text
    assert "In progress for" in browser.page.text
    assert "does not keep the payloads" not in browser.page.text
    bars = browser.page.one("ol", **{"class": "waterfall"}).all("rect")
    assert [bar.attributes["class"] for bar in bars].count("processing") == 3
    for bar in bars:
        assert float(bar.attributes["x"][:-1]) + float(bar.attributes["width"][:-1]) <= 100.01


def test_dropped_payloads_link_to_the_setting(world: World, alice: Caller, bob: Caller) -> None:
    world.keep_no_payloads()
    bob.publish(alice, correlation_id="c")
    settle_next(alice, "ack", result={"answer": 42})
    browser = signed_in(world)
    show_contents(browser)
    assert "The payload was deleted on completion." in list_messages(browser)[0].text
    assert "Total duration" in browser.page.text
    assert browser.page.one("a", href="/projects/main#keep").text == "View setting"


def test_one_audit_entry_covers_all_pages_for_one_member(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(conversations, "PAGE_SIZE", 2)
    ids = [
        bob.publish(alice, correlation_id="c", payload={"secret": n})[0]["event_id"]
        for n in range(5)
    ]
    bob.publish(alice, correlation_id="other", payload={"secret": 9})
    browser = signed_in(world)
    url = show_contents(browser)
    seen = browser.page.json_texts()
    while newer := browser.page.all("a", rel="next"):
        browser.get(newer[0].attributes["href"])
        seen += browser.page.json_texts()
    assert seen == [f'{{"secret": {n}}}' for n in range(5)]
    browser.get(browser.page.one("a", rel="prev").attributes["href"])
    assert [item.attributes["id"] for item in list_messages(browser)] == ids[2:4]
    assert [entry.target for entry in audit_entries(world) if entry.action == READ[0]] == ids[:1]
    assert "secret" not in browser.get(url.replace("correlation_id=c", "correlation_id=other")).text
    assert "secret" not in signed_in(world, email="other@example.com").get(url).text
    for query in ("view=x", "view=%00", "view=", "start=x", f"start=evt_{'f' * 32}"):
        response = browser.get(f"{CONVERSATION}&{query}")
        assert (response.status_code, "secret" in response.text) == (200, False)
    monkeypatch.setattr(conversations, "ACCESS_MINUTES", -1)
    show_contents(browser)
    assert "secret" not in browser.answer.text


def test_contents_are_redacted_for_members(world: World, alice: Caller, bob: Caller) -> None:
    set_redacted_paths(world, "/iban")
    bob.publish(alice, correlation_id="c", report=["completed"])
    settle_next(alice, "ack", result=IBAN)
    bob.publish(alice, correlation_id="c", payload={"iban": IBAN})
    browser = signed_in(world)
    show_contents(browser)
    assert IBAN not in browser.answer.text
    admin = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    show_contents(admin)
    assert all(IBAN in message.text for message in list_messages(admin))


def test_archived_and_scheduled_events_are_listed(world: World, alice: Caller, bob: Caller) -> None:
    bob.publish(alice, correlation_id="c")
    expire_by_retention(world, alice)
    bob.publish(alice, correlation_id="c", delay_seconds=600, causation_id="not an event")
    browser = signed_in(world)
    show_contents(browser)
    archived, scheduled = list_messages(browser)
    assert "Archived" in archived.text
    assert "Scheduled for" in scheduled.text


@pytest.mark.slow
def test_untrusted_text_is_escaped(world: World, alice: Caller, bob: Caller) -> None:
    correlation_id = '"><script>&x=#/'
    for text in ATTACKS:
        bob.publish(alice, correlation_id=correlation_id, type=text[:100], payload={text: text})
        settle_next(alice, "reject", reason=f"{text}\n{text}")
    browser = signed_in(world)
    browser.get("/conversations", query_string={"correlation_id": correlation_id})
    browser.send("/conversations")
    browser.follow()
    check_markup(browser.page)
    assert len(list_messages(browser)) == len(ATTACKS)


def test_other_tenants_and_unknown_ids_return_404(world: World, alice: Caller, bob: Caller) -> None:
    bob.publish(alice, correlation_id="c")
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="admin@example.com", role=Role.TENANT_ADMIN)
    csrf = rival.token()
    for text in ("c", "unknown", "\0", "x" * 3000):
        assert rival.get("/conversations", query_string={"correlation_id": text}).status_code == 404
        assert (
            rival.post("/conversations", {"csrf": csrf, "correlation_id": text}).status_code == 404
        )
    assert rival.get("/conversations").status_code == 200
    assert READ not in actions(world)


def send(sender: Caller, recipient: Caller, **fields: object) -> str:
    return str(sender.publish(recipient, **fields)[0]["event_id"])


def list_conversation(browser: Browser, event_id: str) -> list[str]:
    """Open an event's conversation from its page, and return the event ids of all its pages."""
    browser.get(f"/events/{event_id}")
    links, ids = [a for a in browser.page.all("a") if a.text == "View conversation"], []
    while links:
        browser.get(links[0].attributes["href"].partition("#")[0])
        ids += [item.attributes["id"] for item in list_messages(browser)]
        links = browser.page.all("a", rel="next")
    return ids


@pytest.mark.parametrize("correlation_id", ["c", None])
def test_follow_ups_need_no_correlation_id(
    world: World,
    alice: Caller,
    bob: Caller,
    correlation_id: str | None,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(conversations, "PAGE_SIZE", 2)
    request = send(alice, bob, correlation_id=correlation_id)
    question = send(bob, alice, causation_id=request, report=["completed"])
    settle_next(alice, "ack", result=1)
    held = {
        event["lease"].partition(":")[0]: event
        for event in call_tool(bob, "claim", limit=2)["structuredContent"]["leases"]
    }
    (report,) = held.keys() - {request}
    after_report = send(bob, alice, causation_id=report)
    asked = call_tool(bob, "ask", to="alice", payload={}, seconds=0, lease=held[request]["lease"])
    asked_id = asked["structuredContent"]["event_id"]
    after_ask = send(alice, bob, causation_id=asked_id)
    other = send(bob, alice, causation_id=request, correlation_id="other")
    after_other = send(alice, bob, causation_id=other)
    unrelated = send(alice, bob, causation_id=request)  # The cause is not in the sender's inbox.

    browser, expected = signed_in(world), [request, question, after_report, asked_id, after_ask]
    for event_id in expected:
        assert list_conversation(browser, event_id) == expected
    assert list_conversation(browser, after_other) == [other, after_other]
    assert list_conversation(browser, unrelated) == []
    assert bob.get(f"events/{question}").json["correlation_id"] is None
    assert bob.get(f"events?correlation_id={correlation_id or request}").json["events"] == []
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="admin@example.com")
    assert rival.get(f"/conversations?correlation_id={request}").status_code == 404


def test_cause_and_conversation_lead_to_a_reply_without_a_correlation_id(
    world: World, alice: Caller, bob: Caller
) -> None:
    request = send(alice, bob, correlation_id="conv-1")
    bob.claim()
    reply = send(bob, alice, causation_id=request)
    browser = signed_in(world)
    browser.get("/search?q=conv-1")
    browser.get(browser.page.one("main").one("li").one("a").attributes["href"])
    assert [item.attributes["id"] for item in list_messages(browser)] == [request, reply]
    browser.get(f"/events/{request}")
    assert browser.page.all("a", href=f"/events/{reply}")
