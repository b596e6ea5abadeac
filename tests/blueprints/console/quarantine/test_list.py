"""Test the quarantine list, dry runs, and redrive and discard jobs."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import (
    add_colleague,
    audit_entries,
    signed_in,
)
from tests.blueprints.console.support.pages import DISCARD, REDRIVE, links, read_totals
from tests.blueprints.support.administration import run_bulk_jobs
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World, verbs


def test_empty_quarantine_shows_an_explanation(world: World) -> None:
    browser = signed_in(world)
    browser.get("/quarantine")
    assert "Quarantine is empty" in browser.page.text
    assert "fails too many times" in browser.page.text
    assert links(browser, REDRIVE) == []
    browser.get("/quarantine?code=E_NONE")
    assert "No events match error code “E_NONE”" in browser.page.text
    assert "/quarantine" in links(browser, "/quarantine")


@pytest.mark.parametrize("path", ["/quarantine", "/quarantine/events"])
def test_only_search_box_finds_a_word_of_an_error(world: World, alice: Caller, path: str) -> None:
    quarantine_events(alice, alice, "KeyError: 'currency'")
    browser = signed_in(world)
    browser.get(path)
    filters = browser.page.one("form", **{"class": "filters"})
    assert filters.all("span", **{"class": "search"}) == []
    assert filters.one("summary", id="chip-code").text == "Error code"
    browser.get("/search?q=currency")
    assert links(browser, "/quarantine/causes/")


def test_cause_is_counted_redriven_and_tracked(world: World, alice: Caller, bob: Caller) -> None:
    add_colleague(world)
    ids = quarantine_events(alice, bob, "no field 'a' in 17", "no field 'b' in 23", "else")
    browser = signed_in(world)
    browser.get("/quarantine")
    assert [item.text for item in browser.page.all("span", **{"class": "count highest"})] == [
        "2 events"
    ]
    assert [item.text for item in browser.page.all("span", **{"class": "count"})] == ["1 event"]
    browser.get(links(browser, REDRIVE)[0])
    assert browser.heading == "Redrive 2 events"
    assert read_totals(browser) == {"Events to redrive": "2"}
    assert (
        browser.page.one("p", **{"class": "breakdown"}).text
        == "Events by recipient alice 2 Never connected"
    )
    assert f"/events/{ids[0]}" in links(browser, "/events/")
    assert (
        browser.page.one("main").buttons()[-1]
        == "Redrive 2 events, starting with oneRedrive 2 events"
    )
    assert browser.send(REDRIVE, audit_reason="  ").status_code == 303
    browser.follow()
    assert browser.heading == "Redrive 2 events"
    assert "Enter a reason" in browser.page.one("div", role="alert").text
    browser.send(REDRIVE, audit_reason="the schema has it now", rollout="now")
    assert browser.answer.status_code == 303
    job = browser.answer.headers["Location"]
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.reason) == ("event.redrive", "2 events: the schema has it now")
    browser.get(job)
    assert browser.page.one("div", id="poll").attributes["hx-trigger"] == "every 2s"
    assert "ops@example.com" in browser.page.text
    run_bulk_jobs(world)
    browser.get(job)
    assert browser.page.one("div", id="poll").attributes["hx-trigger"] == "every 5s"
    assert read_totals(browser)["Events redriven"] == "2 of 2"
    assert [e["event_id"] for e in alice.claim(limit=10)] == ids[:2]
    browser.get("/jobs")
    assert (
        "Redrive 2 events completed 2 of 2 ops@example.com the schema has it now"
        in browser.page.text
    )


def test_redrive_excludes_events_added_after_the_count(
    world: World, alice: Caller, bob: Caller
) -> None:
    quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    browser.get("/quarantine")
    browser.get(links(browser, REDRIVE)[0])
    world.pass_time(1)
    quarantine_events(alice, bob, "x")
    browser.send(REDRIVE, audit_reason="one was counted", rollout="now")
    run_bulk_jobs(world)
    browser.get(browser.answer.headers["Location"])
    assert read_totals(browser)["Events redriven"] == "1 of 1"


def test_redrive_is_refused_if_a_counted_event_left(
    world: World, alice: Caller, bob: Caller
) -> None:
    ids = quarantine_events(alice, bob, "x", "x")
    browser, other = signed_in(world), signed_in(world, email="b@example.com")
    browser.get("/quarantine")
    browser.get(links(browser, REDRIVE)[0])
    other.get(f"{DISCARD}?event={ids[0]}")
    other.send(DISCARD, audit_reason="junk", typed="1")
    run_bulk_jobs(world)
    browser.send(REDRIVE, audit_reason="late", rollout="now")
    browser.follow()
    assert "changed after the dry run" in browser.page.text
    assert browser.heading == "Redrive 1 event"
    assert alice.get(f"A/inbox/{ids[1]}").json["status"] == "quarantined"


def test_redrive_tries_one_event_first_by_default(world: World, alice: Caller, bob: Caller) -> None:
    ids = quarantine_events(alice, bob, "x", "x", "x")
    browser = signed_in(world)
    browser.get(f"{REDRIVE}?all=yes")
    assert browser.page.form(REDRIVE)["rollout"] == "canary"
    assert (
        browser.page.one("span", **{"class": "if-first"}).text
        == "Redrive 3 events, starting with one"
    )
    browser.send(REDRIVE, audit_reason="is it fixed?")
    job = browser.answer.headers["Location"]
    assert audit_entries(world)[-1].reason == "3 events, starting with one: is it fixed?"
    run_bulk_jobs(world)
    browser.get(job)
    assert "first event to complete before sending 2 more events" in browser.page.text
    assert links(browser, "/events/") == [f"/events/{ids[0]}"]
    (event,) = alice.claim(limit=10)
    refusal = {"claim_generation": event["claim_generation"], "reason": "x"}
    alice.post(f"A/inbox/{ids[0]}/reject", refusal)
    world.pass_time(2)
    run_bulk_jobs(world)
    browser.get(job)
    assert "The job stopped because the first event failed again" in browser.page.text
    assert read_totals(browser)["Left in quarantine"] == "3"
    for discarded, left in ((ids[2], "2"), (ids[0], "1")):
        browser.get(f"{DISCARD}?event={discarded}")
        browser.send(DISCARD, audit_reason="junk", typed="1")
        run_bulk_jobs(world)
        browser.get(job)
        assert read_totals(browser)["Left in quarantine"] == left


@pytest.mark.parametrize("action", [REDRIVE, DISCARD])
def test_link_back_to_a_cause_without_events_opens_the_other_causes(
    world: World, alice: Caller, bob: Caller, action: str
) -> None:
    quarantine_events(alice, bob, "No disk", "No disk", "No network")
    browser = signed_in(world)
    browser.get("/quarantine?project=main")
    browser.get(links(browser, "/quarantine/causes/")[0])
    (link,) = [a for a in browser.page.all("a") if a.attributes["href"].startswith(f"{action}?")]
    browser.get(link.attributes["href"])
    back = browser.page.one("p", **{"class": "return-link"}).one("a").attributes["href"]
    browser.send(action, audit_reason="fixed", rollout="now", typed="2")
    browser.follow()
    assert browser.page.one("p", **{"class": "return-link"}).one("a").attributes["href"] == back
    assert (browser.get(back).status_code, browser.heading) == (200, "No disk")
    run_bulk_jobs(world)
    assert browser.get(back).headers.get("Location") == "/quarantine?project=main"
    browser.follow()
    assert "No network" in browser.page.one("div", id="causes").text


def test_single_event_redrive_mentions_no_remainder(
    world: World, alice: Caller, bob: Caller
) -> None:
    quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    browser.get(f"{REDRIVE}?all=yes")
    browser.send(REDRIVE, audit_reason="is it fixed?")
    job = browser.answer.headers["Location"]
    run_bulk_jobs(world)
    browser.get(job)
    assert "This job finishes when the agent completes the event." in browser.page.text
    assert "before sending" not in browser.page.one("div", id="progress").text


def test_unknown_method_tries_one_event_first(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(alice, bob, "x", "x")
    browser = signed_in(world)
    browser.get(f"{REDRIVE}?all=yes")
    browser.send(REDRIVE, audit_reason="fixed", rollout="nonsense")
    run_bulk_jobs(world)
    assert len(alice.claim(limit=10)) == 1


@pytest.mark.parametrize("action", [REDRIVE, DISCARD])
def test_double_submit_creates_one_job(
    world: World, alice: Caller, bob: Caller, action: str
) -> None:
    quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    browser.get(f"{action}?all=yes")
    form = {**browser.page.form(action), "audit_reason": "once", "typed": "1"}
    created = [browser.post(action, form).headers["Location"] for _ in range(2)]
    run_bulk_jobs(world)
    created.append(browser.post(action, form).headers["Location"])
    assert len(set(created)) == 1
    browser.get("/jobs")
    assert links(browser, "/jobs/") == created[:1]
    other = signed_in(world, email="b@example.com")
    other.get(f"{action}?code=none")
    other.post(action, {**form, "csrf": other.token()})
    other.follow()
    assert other.heading == "Quarantine is empty"


def test_discard_requires_typing_the_count(world: World, alice: Caller, bob: Caller) -> None:
    ids = quarantine_events(alice, bob, "x", "y")
    browser = signed_in(world)
    browser.get(f"{DISCARD}?all=yes")
    assert "This cannot be undone" in browser.page.text
    browser.send(DISCARD, audit_reason="junk", typed="3")
    browser.follow()
    assert "does not match the number" in browser.page.one("div", role="alert").text
    assert alice.get(f"A/inbox/{ids[0]}").json["status"] == "quarantined"
    browser.send(DISCARD, audit_reason="junk", typed="2")
    run_bulk_jobs(world)
    assert {alice.get(f"A/inbox/{i}").json["status"] for i in ids} == {"cancelled"}


def test_job_can_be_stopped(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(alice, bob, "x", "x", "x")
    browser = signed_in(world)
    browser.get(f"{REDRIVE}?all=yes")
    browser.send(REDRIVE, audit_reason="fixed", rollout="canary")
    job = browser.answer.headers["Location"]
    run_bulk_jobs(world)
    browser.get(job)
    browser.send(f"{job}/cancel")
    browser.get(job)
    assert read_totals(browser)["Left in quarantine"] == "2"
    assert "Stop job" not in browser.page.buttons()


@pytest.mark.slow
def test_events_are_paginated_and_filtered(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(alice, bob, *("x" for _ in range(25)))
    browser = signed_in(world)
    browser.get("/quarantine/events?recipient=alice&project=main")
    assert len(browser.page.all("input", name="event")) == 20
    older = browser.page.one("a", rel="next")
    browser.get(older.attributes["href"])
    assert len(browser.page.all("input", name="event")) == 5
    for other in (
        "recipient=nobody",
        "project=other",
        "reason=release_loop",
        "code=none",
        "cause=x",
    ):
        browser.get(f"/quarantine/events?{other}")
        assert browser.page.all("input", name="event") == [], other
    assert browser.get("/quarantine/events?page=forged").status_code == 404


def test_causes_and_jobs_of_other_tenants_return_404(
    world: World, alice: Caller, bob: Caller
) -> None:
    ids = quarantine_events(alice, bob, "x")
    mine = signed_in(world)
    mine.get("/quarantine")
    cause = links(mine, "/quarantine/causes/")[0]
    mine.get(f"{REDRIVE}?all=yes")
    mine.send(REDRIVE, audit_reason="mine", rollout="canary")
    job = mine.answer.headers["Location"]
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    rival.get("/quarantine")
    assert "Quarantine is empty" in rival.page.text
    paths = (cause, f"/quarantine/causes/{'0' * 32}")
    actual = [(rival.get(path).status_code, rival.heading) for path in paths]
    assert actual == [(404, "No matching events in quarantine")] * 2
    signature = cause.rpartition("/")[2]
    for action in (REDRIVE, DISCARD):
        assert rival.get(f"{action}?failure_signature={signature}").status_code == 404
    for path in (job, job, f"/jobs/job_{'0' * 32}"):
        assert rival.get(path).status_code == 404
    form = {
        "csrf": rival.token(),
        "audit_reason": "theirs",
        "event": ids[0],
        "total": "1",
        "matched": "1",
    }
    assert rival.post(REDRIVE, form).status_code == 404
    assert rival.post(DISCARD, {**form, "typed": "1"}).status_code == 404
    assert rival.post(f"{job}/cancel", {"csrf": rival.token()}).status_code == 404
    assert rival.get("/quarantine/events?recipient=alice").status_code == 200
    assert rival.page.all("input", name="event") == []
    assert mine.get(job).status_code == 200
    assert "Stop job" in mine.page.buttons()


@pytest.mark.parametrize("total", ["", "-1", "two", "99999999999"])
def test_form_with_invalid_count_does_nothing(
    world: World, alice: Caller, bob: Caller, total: str
) -> None:
    (event,) = quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    browser.get(f"{REDRIVE}?all=yes")
    browser.send(REDRIVE, audit_reason="w", total=total)
    browser.follow()
    assert "so the job was not started" in browser.page.one("div", role="alert").text
    assert alice.get(f"A/inbox/{event}").json["status"] == "quarantined"


def test_out_of_order_redrive_works_with_force(world: World) -> None:
    agent = world.agent("acme", "keyed", verbs("main"))
    world.service("acme", "ci", ["tenant:events:publish"]).publish(agent, ordering_key="k")
    (event,) = agent.claim()
    agent.post(
        f"A/inbox/{event['event_id']}/reject",
        {"claim_generation": event["claim_generation"], "reason": "r"},
    )
    agent.publish(agent, ordering_key="k")
    (later,) = agent.claim()
    agent.post(f"A/inbox/{later['event_id']}/ack", {"claim_generation": later["claim_generation"]})
    browser = signed_in(world)
    browser.get(f"{REDRIVE}?all=yes")
    assert read_totals(browser)["Events to redrive"] == "0"
    browser.send(REDRIVE, audit_reason="late is right", rollout="now", force="yes")
    run_bulk_jobs(world)
    assert [e["event_id"] for e in agent.claim()] == [event["event_id"]]
