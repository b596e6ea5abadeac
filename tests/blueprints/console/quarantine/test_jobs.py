"""Test a quarantine job's page, and that unavailable actions are hidden."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, actions, make_member, signed_in
from tests.blueprints.support.administration import run_bulk_jobs
from tests.blueprints.support.events import quarantine_events
from tests.blueprints.support.route_requests import ADMIN
from tests.support.world import Caller, World


def start_redrive(browser: Browser, way: str) -> str:
    browser.get("/quarantine")
    links = [a.attributes["href"] for a in browser.page.all("a")]
    browser.get(next(href for href in links if href.startswith("/quarantine/redrive")))
    browser.send("/quarantine/redrive", audit_reason="better now", rollout=way)
    return browser.answer.headers["Location"]


def test_job_shows_who_stopped_it(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(alice, bob, "x", "x", "x")
    browser, other = signed_in(world), signed_in(world, email="other@example.com")
    job = start_redrive(browser, "first")
    other.get(job)
    assert "Stop job" in other.page.buttons()
    assert other.page.one("footer", id="stop")
    other.send(f"{job}/cancel")
    for address in (job, job):
        browser.get(address)
        assert "Stopped by other@example.com" in browser.page.text
    browser.get("/jobs")
    assert "Redrive 3 events stopped" in browser.page.text
    stops = world.service("acme", "ci", ["tenant:quarantine:write"])
    job = start_redrive(browser, "first")
    assert stops.post(f"{ADMIN}/jobs/{job.rpartition('/')[2]}/cancel", {}).status_code == 200
    browser.get(job)
    assert "Stopped by ci" in browser.page.text


def test_progress_fragment_contains_all_changing_values(
    world: World, alice: Caller, bob: Caller
) -> None:
    quarantine_events(alice, bob, "no row 503", "no row 502", "no row 503")
    browser = signed_in(world)
    job = start_redrive(browser, "first")
    browser.get(job)
    message = browser.page.text
    assert "Remaining events by cause" in message
    assert "no row 503 and similar errors 3" in message
    assert "Running." in message
    assert "Remaining events" not in browser.get(job).text.split('id="progress"')[0]


def test_finished_job_has_no_stop_button(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    job = start_redrive(browser, "now")
    browser.get(job)
    assert " ago" not in browser.page.one("p", **{"class": "facts-line"}).text
    assert "Stop job" in browser.page.buttons()
    run_bulk_jobs(world)
    browser.get(job)
    assert "Stop job" not in browser.page.buttons()


def test_last_admin_is_not_offered_disable_or_role_change(world: World) -> None:
    admin = signed_in(world, role=Role.TENANT_ADMIN)
    admin.get("/members")
    (path,) = [
        a.attributes["href"]
        for a in admin.page.all("a")
        if a.attributes["href"].startswith("/members/opr_")
    ]
    admin.get(path)
    assert not {"Disable member", "Change role"} & set(admin.page.buttons())
    assert "the only active tenant admin" in admin.page.text
    for verb, form in (("disable", {}), ("role", {"role": "operator"})):
        response = admin.post(f"{path}/{verb}", {"csrf": admin.token(), **form})
        assert response.status_code == 409
    make_member(world, role=Role.TENANT_ADMIN, email="asked@example.com")  # Never signed in.
    admin.get(path)
    assert "Disable member" not in admin.page.buttons()
    signed_in(world, role=Role.TENANT_ADMIN, email="second@example.com")
    admin.get(path)
    assert {"Disable member", "Change role"} <= set(admin.page.buttons())


def test_operator_sees_no_scope_form(world: World, alice: Caller) -> None:
    browser = signed_in(world)
    browser.get(f"/inboxes/{alice.id}/grants")
    assert browser.page.all("input", name="grant")
    actions = {form.attributes.get("action") for form in browser.page.all("form")}
    assert "/scopes/preview" not in actions


def test_job_for_an_offline_agent_says_what_it_waits_for(
    world: World, alice: Caller, bob: Caller
) -> None:
    quarantine_events(alice, bob, "x", "x", "x")
    browser = signed_in(world)
    browser.get("/quarantine/redrive?all=yes")
    assert "alice 3 Never connected" in browser.page.one("p", id="inboxes").text
    assert "The job waits for it" in browser.page.text
    job = start_redrive(browser, "first")
    run_bulk_jobs(world)
    world.pass_time(900)
    run_bulk_jobs(world)
    browser.get(job)
    assert "Waiting for alice to claim the first event" in browser.page.text
    assert "Redrive remaining 2 events now" in browser.page.buttons()
    assert "The last failed attempt of 2 events" in browser.page.text
    browser.send(f"{job}/continue")
    world.pass_time(1)
    run_bulk_jobs(world)
    assert "3 of 3" in browser.follow().text


@pytest.mark.parametrize("action", ["continue", "dismiss"])
def test_stopped_job_needs_attention_until_it_is_handled(
    world: World, alice: Caller, bob: Caller, action: str
) -> None:
    quarantine_events(alice, bob, "x", "x", "x")
    browser = signed_in(world)
    job = start_redrive(browser, "first")
    run_bulk_jobs(world)
    browser.get(job)
    stale_form = browser.page.form(f"{job}/continue")
    world.pass_time(1)
    (event,) = alice.claim()
    rejection = {"claim_generation": event["claim_generation"], "reason": "still broken"}
    alice.post(f"A/inbox/{event['event_id']}/reject", rejection)
    run_bulk_jobs(world)
    assert browser.post(f"{job}/continue", stale_form).headers["Location"] == job
    assert "A redrive job stopped with 2 events remaining" in browser.get("/overview").text
    browser.get(job)
    assert "because the first event failed again" in browser.page.text
    assert "still broken" in browser.page.one("pre").text
    browser.post(f"{job}/{action}", browser.page.form(f"{job}/continue"))
    assert actions(world)[-1] == (f"job.{action}", "done")
    assert "redrive job stopped" not in browser.get("/overview").text
    run_bulk_jobs(world)
    world.pass_time(1)
    run_bulk_jobs(world)
    assert len(alice.claim()) == (2 if action == "continue" else 0)
