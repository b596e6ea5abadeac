"""Test cancelling selected or matching events, and the actions on the list of agents."""

from __future__ import annotations

import csv
from typing import Any

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, actions, signed_in
from tests.blueprints.console.support.forms import read_fields
from tests.blueprints.support.administration import run_bulk_jobs
from tests.blueprints.support.events import quarantine_events, settle
from tests.support.world import Caller, World, verbs


def start_cancel(browser: Browser, **fields: Any) -> None:
    """Submit the dry run that the browser shows, and run the job."""
    form = read_fields(browser.page.find_form("/events/cancel")) | {
        "audit_reason": "Obsolete",
        **fields,
    }
    assert browser.post("/events/cancel", form).status_code == 303
    run_bulk_jobs(browser.world)


def status_of(agent: Caller, event: dict[str, Any]) -> str:
    return str(agent.get(f"events/{event['event_id']}").json["status"])


@pytest.mark.all_databases
@pytest.mark.usefixtures("database")
def test_only_selected_events_of_the_tenant_are_cancelled(
    world: World, alice: Caller, bob: Caller
) -> None:
    world.tenant("rival", "main")
    rival = world.agent("rival", "rival", verbs("main"))
    (foreign,) = rival.publish(rival)
    events = [bob.publish(alice, **extra)[0] for extra in ({}, {"delay_seconds": 60}, {})]
    ids = [event["event_id"] for event in (*events[:2], foreign)]
    browser = signed_in(world)
    browser.get(f"/inboxes/{alice.id}")
    assert len(browser.page.all("input", name="event")) == 3
    browser.get("/events/cancel", query_string={"selected": "yes", "event": ids})
    assert "Cancel 2 events" in browser.page.buttons()
    start_cancel(browser, event=ids)
    assert [status_of(bob, event) for event in events] == ["cancelled", "cancelled", "pending"]
    assert status_of(rival, foreign) == "pending"


@pytest.mark.parametrize(
    ("query", "cancelled"),
    [
        ("recipient=alice", [0, 1, 2]),
        ("status=scheduled", [2]),
        ("sender=bob&status=pending", [0, 1]),
        ("correlation_id=order-1", [0]),
        ("ordering_key=k", [1]),
        ("since=1h&status=pending", [1]),
    ],
)
@pytest.mark.all_databases
@pytest.mark.usefixtures("database")
def test_job_cancels_exactly_the_events_of_the_dry_run(
    world: World, alice: Caller, bob: Caller, query: str, cancelled: list[int]
) -> None:
    events = bob.publish(alice, correlation_id="order-1")
    events += bob.publish(alice, ordering_key="k", correlation_id="order-10", delay_seconds=3000)
    events += bob.publish(alice, delay_seconds=9000)
    world.pass_time(4000)
    alice, bob = (world.narrowed(agent, verbs("main")) for agent in (alice, bob))
    alice.get("A/inbox")
    browser = signed_in(world)
    browser.get(f"/events/cancel?{query}")
    world.pass_time(1)
    events += bob.publish(alice, correlation_id="order-1", ordering_key="k")
    start_cancel(browser)
    assert [
        n for n, event in enumerate(events) if status_of(bob, event) == "cancelled"
    ] == cancelled


@pytest.mark.parametrize(
    "query",
    [
        "payload=x",
        "type=a&type=b",
        "recipient=bob",
        "selected=yes",
        "event=x",
        "status=claimed",
        "since=x",
        "hours=5",
        "counted=x",
        "type=%00%ff",
    ],
)
def test_filter_that_cannot_be_applied_cancels_nothing(
    world: World, alice: Caller, bob: Caller, query: str
) -> None:
    bob.publish(alice)
    browser = signed_in(world)
    assert browser.get(f"/events/cancel?recipient=alice&{query}").status_code in (200, 422)
    assert "Cancel 1 event" not in browser.page.buttons()
    body = f"csrf={browser.token()}&audit_reason=x&recipient=alice&{query}"
    browser.ask(
        "POST", "/events/cancel", data=body, content_type="application/x-www-form-urlencoded"
    )
    run_bulk_jobs(world)
    assert len(alice.claim()) == 1


def test_selected_agents_are_paused_and_resumed(world: World, alice: Caller, bob: Caller) -> None:
    world.tenant("rival", "main")
    rival = world.agent("rival", "rival", verbs("main"))
    admin = signed_in(world, role=Role.TENANT_ADMIN)
    form = {"csrf": admin.token(), "agent": [alice.id, bob.id]}
    bob.publish(alice)
    assert admin.post("/inboxes/pause", form | {"agent": []}).status_code == 422
    assert admin.post("/inboxes/pause", form | {"agent": [alice.id, rival.id]}).status_code == 404
    assert ("agent.pause", "done") not in actions(world)
    admin.post("/inboxes/pause?name=a", form)
    assert admin.answer.headers["Location"] == "/inboxes?name=a"
    admin.follow()
    assert ("Paused 2 inboxes." in admin.page.text, alice.claim()) == (True, [])
    admin.post("/inboxes/resume", form)
    assert len(alice.claim()) == 1


@pytest.mark.all_databases
@pytest.mark.usefixtures("database")
def test_export_applies_the_project_filter_and_escapes_formulas(world: World) -> None:
    world.tenant("shop", "billing", "support")
    for name, project in (("=cmd()", "billing"), ("everywhere", "*"), ("helpdesk", "support")):
        world.agent(
            "shop",
            name,
            verbs(project, "read"),
            scopes=verbs(project.replace("*", "billing"), "read"),
        )
    browser = signed_in(world, tenant="shop")
    browser.get("/inboxes?project=billing")
    exported = browser.send("/inboxes/export?project=billing").text
    assert exported.startswith('\ufeff"')
    rows = list(csv.DictReader(exported[1:].splitlines()))
    assert [(row["name"], row["projects"]) for row in rows] == [
        ("'=cmd()", "billing"),
        ("everywhere", "*"),
    ]
    assert actions(world)[-1] == ("agent.export", "done")
    browser.get("/inboxes?project=%C3%A9")
    assert "No agents match" in browser.page.text


def test_event_list_cancels_only_what_it_shows(world: World, alice: Caller, bob: Caller) -> None:
    (shown,) = bob.publish(alice, correlation_id=" c")
    hidden = bob.publish(alice, correlation_id=" c", delay_seconds=60)
    hidden += bob.publish(alice, correlation_id="c")
    browser = signed_in(world)
    browser.get(f"/events?correlation_id=+c&sender={bob.id}")
    assert browser.page.one("input", name="event").attributes["value"] == shown["event_id"]
    (link,) = [a for a in browser.page.all("a") if a.text == "Cancel all matching pending events…"]
    browser.get(link.attributes["href"])
    start_cancel(browser)
    statuses = [status_of(bob, event) for event in (shown, *hidden)]
    assert statuses == ["cancelled", "scheduled", "pending"]
    browser.post("/events/payloads", {"csrf": browser.token(), "text": "{"}, follow_redirects=True)
    assert "Cancel all" not in browser.page.text


@pytest.mark.parametrize(
    "typed",
    [
        {"type": "late "},
        {"recipient": " alice", "sender": "bob\N{NO-BREAK SPACE}", "project": " "},
        {"correlation_id": "c ", "ordering_key": " k", "since": " 1h "},
    ],
)
def test_typed_filter_is_trimmed(
    world: World, alice: Caller, bob: Caller, typed: dict[str, str]
) -> None:
    (event,) = bob.publish(alice, type="late", correlation_id="c", ordering_key="k")
    (other,) = alice.publish(bob)
    browser = signed_in(world)
    browser.get("/events/cancel")
    browser.send("/events/cancel", preview="yes", **typed)
    start_cancel(browser)
    assert (status_of(bob, event), status_of(alice, other)) == ("cancelled", "pending")


def test_lists_and_the_conversation_lookup_ignore_stray_spaces(world: World, bob: Caller) -> None:
    (event,) = bob.publish(bob, type="late", correlation_id="c")
    browser = signed_in(world)
    for url in (
        "/events?project=main+&recipient=+bob&since=1h+",
        "/conversations?correlation_id=c+",
    ):
        assert event["event_id"] in browser.get(url, follow_redirects=True).text


def test_dry_run_counts_the_inboxes_that_it_does_not_list(world: World, bob: Caller) -> None:
    bob.publish(*(world.agent("acme", f"agent-{n}", verbs("main")) for n in range(12)))
    browser = signed_in(world)
    browser.get("/events/cancel?project=main")
    assert "2 more inboxes 2 Events to cancel, in 12 inboxes 12" in browser.page.text


def test_events_that_become_pending_after_the_dry_run_are_not_cancelled(
    world: World, alice: Caller, bob: Caller
) -> None:
    (redriven,) = quarantine_events(alice, bob, "x")
    bob.publish(alice)
    (released,) = alice.claim()
    (due,), (taken,), (counted,) = (bob.publish(alice, **e) for e in ({"delay_seconds": 5}, {}, {}))
    browser, other = signed_in(world), signed_in(world, email="b@example.com")
    browser.get("/events/cancel?recipient=alice&status=pending")
    assert "Cancel 2 events" in browser.page.buttons()
    alice.claim(limit=1)
    settle(alice, released, "release")
    other.get(f"/quarantine/redrive?event={redriven}")
    other.send("/quarantine/redrive", audit_reason="Fixed", rollout="now")
    run_bulk_jobs(world)
    world.pass_time(6)
    alice.get("A/inbox")
    start_cancel(browser)
    events = ({"event_id": redriven}, released, due, taken, counted)
    assert [status_of(bob, e) for e in events] == [*["pending"] * 3, "claimed", "cancelled"]
    browser.follow()
    assert "When the job started Matching events 1" in browser.page.text
