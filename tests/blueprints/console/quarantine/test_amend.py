"""Test amending a quarantined event."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support.administration import run_bulk_jobs
from tests.blueprints.support.assignments import rejected_work
from tests.blueprints.support.events import quarantine_events, settle_next
from tests.support.world import Caller, World


@pytest.mark.parametrize("role", [Role.OPERATOR, Role.TENANT_ADMIN])
def test_events_of_other_tenants_are_not_amended(
    world: World, alice: Caller, bob: Caller, role: Role
) -> None:
    ids = quarantine_events(alice, bob, "x")
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=role)
    form = {"csrf": rival.token(), "payload": "{}", "audit_reason": "mine"}
    for step in ("check", "go"):
        assert rival.post(f"/events/{ids[0]}/amend", {**form, "step": step}).status_code == 404
    run_bulk_jobs(world)
    assert alice.claim() == []


def test_assignment_event_cannot_be_amended(world: World, alice: Caller) -> None:
    work = rejected_work(world, alice)
    browser = signed_in(world)
    browser.get(f"/events/{work}")
    assert not [item for item in browser.page.buttons() if item.startswith("Amend")]
    form = {"csrf": browser.token(), "step": "check", "payload": "{}"}
    response = browser.post(f"/events/{work}/amend", form)
    assert (response.status_code, "create a new assignment" in response.text) == (409, True)


def test_out_of_order_amend_requires_force(world: World, alice: Caller, bob: Caller) -> None:
    (late,), _ = (bob.publish(alice, ordering_key="k") for _ in range(2))
    for verb, more in (("reject", {"reason": "x"}), ("ack", {})):
        settle_next(alice, verb, **more)
    browser = signed_in(world)
    path = f"/events/{late['event_id']}/amend"
    browser.get(f"/events/{late['event_id']}")
    browser.submit(path)
    browser.send(path, step="check", payload='{"n": 2}')
    browser.send(path, step="go", audit_reason="w")
    assert (
        browser.answer.status_code,
        "might run twice or in the wrong order" in browser.page.text,
    ) == (
        422,
        True,
    )
    browser.send(path, step="go", audit_reason="w", force="yes")
    (copy,) = alice.claim()
    assert browser.answer.headers["Location"] == f"/events/{copy['event_id']}"
    assert copy["corrects"] == late["event_id"]


def test_form_explains_a_reserved_type(world: World, alice: Caller, bob: Caller) -> None:
    (event_id,), browser = quarantine_events(alice, bob, "x"), signed_in(world)
    form = {"csrf": browser.token(), "step": "check", "payload": '{"type": "inbox_updated"}'}
    assert "is reserved" in browser.post(f"/events/{event_id}/amend", form).text
