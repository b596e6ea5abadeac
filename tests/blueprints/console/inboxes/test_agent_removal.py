"""Test removing an agent in the console."""

from __future__ import annotations

from restante.models.members import Role
from tests.blueprints.console.support.browser import (
    Browser,
    add_colleague,
    audit_entries,
    signed_in,
)
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.console.support.pages import read_totals
from tests.blueprints.support.assignments import assign
from tests.blueprints.support.events import quarantine_events
from tests.support.waiting import wait_until
from tests.support.world import Caller, World, unknown_id, verbs


def totals_by_label(browser: Browser) -> dict[str, str]:
    """Return the totals, keyed by the first sentence of their label."""
    return {title.partition(".")[0]: total for title, total in read_totals(browser).items()}


def test_removal_page_counts_what_is_affected(
    world: World, alice: Caller, bob: Caller, admin: Browser
) -> None:
    quarantine_events(alice, bob, "x")
    bob.publish(alice)
    bob.publish(alice, delay_seconds=600)
    assign(bob, alice)
    alice.claim(limit=1)
    path = f"/inboxes/{alice.id}"
    admin.get(f"{path}/settings")
    assert "Remove agent…" not in admin.page.text
    admin.submit(f"{path}/disable")
    (link,) = [a for a in admin.page.all("a") if a.text == "Remove agent…"]
    admin.get(link.attributes["href"])
    assert totals_by_label(admin) == {
        "Pending or scheduled events": "2",
        "Events in progress": "1",
        "Quarantined events": "1",
        "Open assignments": "1",
        "Credentials to revoke": "1",
        "Scopes to revoke": "4",
        "Streams to close": "\u2013",
        "Callbacks to stop": "\u2013",
    }
    assert "Pending or scheduled events. These are cancelled." in admin.page.text
    assert "Each moves to its next candidate" in admin.page.text
    (others,) = [a for a in admin.page.all("a") if a.text == "Open assignments"]
    assert admin.get(others.attributes["href"]).status_code == 200
    admin.get(link.attributes["href"])
    check_markup(admin.page)
    check_style_size(admin.page)


def test_name_with_double_space_is_confirmed_as_displayed(world: World, admin: Browser) -> None:
    agent = world.agent("acme", "a  b", verbs("main"))
    path = f"/inboxes/{agent.id}/remove"
    admin.get(path)
    admin.send(path, audit_reason="gone", typed="ab")
    assert admin.answer.status_code == 422
    admin.send(path, audit_reason="gone", typed="a b")
    assert admin.answer.status_code == 303


def test_removal_needs_reason_and_name_and_blocks_publishing(
    world: World, alice: Caller, bob: Caller, admin: Browser
) -> None:
    add_colleague(world)
    (event,) = bob.publish(alice)
    path = f"/inboxes/{alice.id}/remove"
    admin.get(path)
    assert "To stop the agent temporarily, disable it instead." in admin.page.text
    for audit_reason, typed, expected in (
        ("", "alice", "Enter a reason"),
        ("x" * 301, "alice", "Enter a reason"),
        ("replaced", "alic", "The name does not match"),
    ):
        admin.send(path, audit_reason=audit_reason, typed=typed)
        assert admin.answer.status_code == 422
        assert expected in admin.page.one("div", role="alert").text
    assert alice.get("A/inbox").status_code == 200
    admin.send(path, audit_reason="replaced by alice-2", typed="alice")
    assert admin.answer.headers["Location"] == f"/inboxes/{alice.id}"
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.target, entry.reason) == (
        "agent.remove",
        alice.id,
        "alice: replaced by alice-2",
    )
    admin.get(f"/inboxes/{alice.id}")
    assert "This agent was permanently removed." in admin.page.text
    assert admin.get(f"/events/{event['event_id']}").status_code == 200
    assert "pending" in admin.page.one("h1").text
    more = {"recipients": [alice.id], "project": "main", "type": "t", "payload": {}}
    wait_until(  # A process caches a recipient for half a second.
        lambda: bob.post("events", more).json.get("type") == "/problems/recipient-refused",
        "nobody can send to it",
    )
    assert admin.get(path).status_code == 404
    form = {"csrf": admin.token(), "audit_reason": "again", "typed": "alice"}
    admin.post(path, form)
    assert len([item for item in audit_entries(world) if item.action == "agent.remove"]) == 1


def test_removal_is_denied_to_other_tenants_and_members(
    world: World, alice: Caller, admin: Browser
) -> None:
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    form = {"csrf": rival.token(), "audit_reason": "mine", "typed": "alice"}
    for named in (alice.id, unknown_id("agt"), "x"):
        assert rival.get(f"/inboxes/{named}/remove").status_code == 404
        assert rival.post(f"/inboxes/{named}/remove", form).status_code == 404
    member = signed_in(world, email="o@example.com")
    member.get(f"/inboxes/{alice.id}")
    assert "Remove" not in member.page.text
    form["csrf"] = member.token()
    assert member.get(f"/inboxes/{alice.id}/remove").status_code == 403
    assert member.post(f"/inboxes/{alice.id}/remove", form).status_code == 403
    assert alice.get("A/inbox").status_code == 200
