"""Test amending quarantined events in bulk."""

from __future__ import annotations

import pytest

from restante.permissions.roles import Role
from tests.blueprints.admin.test_quarantine import quarantine_events, rejected_work, run_triage_jobs
from tests.blueprints.console.quarantine.test_list import read_totals
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    add_colleague,
    audit_entries,
    signed_in,
)
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.support.assignments import settle
from tests.blueprints.support.world import Caller, World

AMEND = "/quarantine/amend"
PATCH = '{"currency": "EUR"}'


def preview_patch(browser: Browser, **typed: str) -> None:
    """Submit the patch for a preview and follow the redirect."""
    browser.send(AMEND, step="check", **typed)
    browser.follow()


def changes(browser: Browser) -> list[str]:
    """Return the changed lines of the sample diff."""
    (shown,) = browser.page.all("ol", **{"class": "diff"})
    return [item.text for item in shown.all("li") if "class" in item.attributes]


def test_all_events_of_a_cause_are_amended_after_preview(
    world: World, alice: Caller, bob: Caller
) -> None:
    add_colleague(world)
    ids = quarantine_events(alice, bob, "no field 'a' in 17", "no field 'b' in 23", "else")
    browser = signed_in(world)
    browser.get("/quarantine")
    cause = next(
        a.attributes["href"]
        for a in browser.page.all("a")
        if a.attributes["href"].startswith("/quarantine/causes/")
    )
    browser.get(cause)
    (link,) = [a for a in browser.page.all("a") if a.text == "Amend payloads of 2 events…"]
    browser.get(link.attributes["href"])
    assert browser.heading == "Amend 2 events"
    check_markup(browser.page)
    check_style_size(browser.page)
    preview_patch(browser, patch=PATCH)
    assert read_totals(browser) == {"Matching events": "2", "Events to amend": "2"}
    assert changes(browser) == ['+ "currency": "EUR"']
    assert ("payload.read", "done") in actions(world)
    check_markup(browser.page)
    browser.send(AMEND, step="go", why=" ")
    browser.follow()
    assert "Nothing was changed" in browser.page.one("div", role="alert").text
    browser.send(AMEND, step="go", why="it is always euros", patch='{"currency": "USD"}')
    browser.follow()
    message = browser.page.one("div", role="alert").text
    assert message.startswith("The patch or its options changed after the preview")
    preview_patch(browser, patch=PATCH)
    form = {**browser.page.form(AMEND), "step": "go", "why": "it is always euros", "way": "now"}
    browser.post(AMEND, form)
    job = browser.answer.headers["Location"]
    browser.post(AMEND, form)  # A double submit creates one job.
    assert browser.answer.headers["Location"] == job
    entry = [item for item in audit_entries(world) if item.action == "event.amend"]
    assert [item.reason for item in entry] == ["2 events: it is always euros"]
    run_triage_jobs(world)
    browser.get(job)
    assert read_totals(browser)["Events amended"] == "2 of 2"
    claimed = alice.claim(limit=10)
    assert [(e["payload"], e["corrects"]) for e in claimed] == [
        ({"n": 1, "currency": "EUR"}, item) for item in ids[:2]
    ]


def test_noop_patch_invalid_patch_or_stale_count_amends_nothing(
    world: World, alice: Caller, bob: Caller
) -> None:
    ids = quarantine_events(alice, bob, "x", "y", "z")
    browser = signed_in(world)
    browser.get("/quarantine/events")
    assert "Amend payloads…" in browser.page.buttons()
    browser.get(AMEND, query_string={"event": ids[:2]})
    preview_patch(browser, patch='{"n": 1}')
    assert browser.page.all("ol", **{"class": "diff"}) == []
    assert read_totals(browser)["Events to amend"] == "0"
    assert "Amend 2 events" not in browser.page.buttons()
    preview_patch(browser, patch='{"m": 1, "m": 2}')
    assert "field 'm' appears twice" in browser.page.one("div", role="alert").text
    for wrong in ("[1]", "{", '"x"'):
        preview_patch(browser, patch=wrong)
        assert browser.answer.status_code == 422
        assert "column 1" in browser.page.one("div", role="alert").text or wrong == "{"
    browser.get(AMEND, query_string={"event": ids[:2]})
    preview_patch(browser, patch='{"n": 1, "m": 2}')
    form = {**browser.page.form(AMEND), "step": "go", "why": "m", "total": "2"}
    browser.post(AMEND, form)  # The form dict holds only the last of the two events.
    browser.follow()
    message = browser.page.one("div", role="alert").text
    assert "changed after the dry run" in message, "the total differs from the count"
    run_triage_jobs(world)
    assert alice.claim() == []


def test_operator_cannot_patch_redacted_paths(world: World, alice: Caller, bob: Caller) -> None:
    admin_service = world.service("acme", "boss", ["tenant:agents:write"])
    changed = admin_service.call("PATCH", "admin/tenant", json={"redacted_paths": ["/n"]})
    assert changed.status_code == 200, changed.text
    quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    browser.get(f"{AMEND}?all=yes")
    preview_patch(browser, patch='{"n": 734455}')
    assert browser.answer.status_code == 403
    message = browser.page.one("div", role="alert").text
    assert "would write to the redacted field /n" in message
    assert "You need the tenant admin role to" in message
    assert browser.page.form(AMEND)["patch"] == '{"n": 734455}'
    assert actions(world)[-1] == ("request.refuse", "refused")
    preview_patch(browser, patch='{"m": 2}')
    assert changes(browser) == ['+ "m": 2']
    admin_service.call("PATCH", "admin/tenant", json={"redacted_paths": ["/m"]})
    browser.send(AMEND, step="go", why="a rule came meanwhile")
    browser.follow()
    assert (
        browser.answer.status_code,
        "would write to the redacted field /m" in browser.page.text,
    ) == (403, True)
    assert actions(world)[-1] == ("request.refuse", "refused")


@pytest.mark.parametrize("role", [Role.OPERATOR, Role.TENANT_ADMIN])
def test_wu_039_events_of_other_tenants_are_not_amended(
    world: World, alice: Caller, bob: Caller, role: Role
) -> None:
    ids = quarantine_events(alice, bob, "x")
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=role)
    form = {"csrf": rival.token(), "patch": PATCH, "why": "mine", "way": "now", "total": "1"}
    for step in ("check", "go"):
        rival.post(AMEND, {**form, "step": step, "event": ids[0]})
        rival.follow()
        assert rival.answer.status_code in (404, 422)
        assert ids[0] not in rival.page.text
    run_triage_jobs(world)
    assert alice.claim() == []


def test_preview_count_excludes_skipped_events(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(alice, bob, "x", "y")
    bob.publish(alice, payload={"n": 2})
    settle(alice, "reject", reason="z")
    work = rejected_work(world, alice)
    browser = signed_in(world)
    browser.get(f"{AMEND}?all=yes")
    preview_patch(browser, patch='{"n": 2}')
    actual = read_totals(browser)
    assert actual["Matching events"] == "4"
    assert actual["Events to amend"] == "2"
    left = "Skipped: part of an assignment (redrive instead)"
    assert actual[left] == "1"
    assert "alice 2" in browser.page.all("p", **{"class": "breakdown"})[0].text
    (go,) = [item for item in browser.page.buttons() if item.startswith("Amend 2")]
    assert go == "Amend 2 events, starting with oneAmend 2 events"
    check_markup(browser.page)
    browser.get(f"/events/{work}")
    assert not [item for item in browser.page.buttons() if item.startswith("Amend")]
    form = {"csrf": browser.token(), "step": "check", "payload": "{}"}
    response = browser.post(f"/events/{work}/amend", form)
    assert (response.status_code, "create a new assignment" in response.text) == (409, True)


def test_out_of_order_amend_requires_force(world: World, alice: Caller, bob: Caller) -> None:
    (late,), _ = (bob.publish(alice, ordering_key="k") for _ in range(2))
    for verb, more in (("reject", {"reason": "x"}), ("ack", {})):
        settle(alice, verb, **more)
    browser = signed_in(world)
    browser.get(f"{AMEND}?all=yes")
    preview_patch(browser, patch=PATCH)
    assert read_totals(browser)["Events to amend"] == "0"
    assert (
        read_totals(browser)[
            "Skipped: would run out of order (a later event with the same ordering key is already settled)"
        ]
        == "1"
    )
    preview_patch(browser, force="yes")
    assert read_totals(browser)["Events to amend"] == "1"
    assert "checked" in browser.page.one("input", name="force").attributes
    browser.send(AMEND, step="go", why="w")  # no longer ticked
    browser.follow()
    assert "changed after the preview" in browser.page.one("div", role="alert").text
    path = f"/events/{late['event_id']}/amend"
    browser.get(f"/events/{late['event_id']}")
    browser.send(path)
    browser.send(path, step="check", payload='{"n": 2}')
    browser.send(path, step="go", why="w")
    assert (
        browser.answer.status_code,
        "might run twice or in the wrong order" in browser.page.text,
    ) == (
        422,
        True,
    )
    browser.send(path, step="go", why="w", force="yes")
    assert browser.answer.headers["Location"].startswith("/jobs/job_")
    run_triage_jobs(world)
    assert alice.claim()[0]["corrects"] == late["event_id"]
