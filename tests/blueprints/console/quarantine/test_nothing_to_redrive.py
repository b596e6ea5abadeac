"""Test redriving events that need force or belong to removed agents."""

from __future__ import annotations

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, audit_entries, signed_in
from tests.blueprints.console.support.pages import REDRIVE, links, read_totals
from tests.blueprints.support.events import quarantine_events
from tests.blueprints.support.route_requests import ADMIN
from tests.support.world import Caller, World


def open_dry_run(browser: Browser) -> None:
    browser.get("/quarantine")
    browser.get(links(browser, REDRIVE)[0])


def test_redrive_that_needs_force_is_refused_without_it(
    world: World, alice: Caller, bob: Caller
) -> None:
    for _ in range(2):
        bob.publish(alice, ordering_key="k")
    for verb, more in (("reject", {"reason": "x"}), ("ack", {})):
        (event,) = alice.claim(limit=1)
        body = {"claim_generation": event["claim_generation"], **more}
        assert alice.post(f"A/inbox/{event['event_id']}/{verb}", body).status_code == 200
    browser = signed_in(world)
    open_dry_run(browser)
    assert read_totals(browser)["Events to redrive"] == "0"
    assert "Redrive 0" not in browser.page.one("main").text
    (tick,) = [item.text for item in browser.page.all("label", **{"class": "checkbox"})][:1]
    assert tick == "Include 1 event that might run twice or in the wrong order"
    before = len(audit_entries(world))
    browser.send(REDRIVE, audit_reason="again", rollout="now")
    browser.follow()
    assert "Select the checkbox to include them" in browser.page.one("div", role="alert").text
    assert "aria-invalid" in browser.page.one("input", name="force").attributes
    assert len(audit_entries(world)) == before
    browser.send(REDRIVE, audit_reason="again", rollout="now", force="yes")
    assert browser.answer.status_code == 303
    assert audit_entries(world)[-1].reason == "1 event: again"


def test_events_of_removed_agents_are_skipped_and_reported(
    world: World, alice: Caller, bob: Caller
) -> None:
    quarantine_events(alice, bob, "x")
    quarantine_events(bob, alice, "x")
    admin_service = world.service("acme", "boss", ["tenant:agents:write"])
    assert admin_service.post(f"{ADMIN}/agents/{alice.id}/remove", {}).status_code == 200
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    open_dry_run(browser)
    label = "Skipped: the agent was removed (discard instead)"
    assert read_totals(browser) == {"Matching events": "2", "Events to redrive": "1", label: "1"}
    assert not browser.page.all("input", name="force")
    browser.send(REDRIVE, audit_reason="again", rollout="now")
    assert audit_entries(world)[-1].reason == "1 event: again"
