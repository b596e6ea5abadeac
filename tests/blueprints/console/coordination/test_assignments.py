"""Test listing, viewing and cancelling assignments in the console."""

from __future__ import annotations

import pytest
from sqlalchemy import update

from restante.ids import Prefix, decode_id
from restante.models.coordination import Assignment
from restante.models.members import Role
from restante.notifications.presence import write_presence
from tests.blueprints.console.support.browser import (
    Browser,
    add_colleague,
    audit_entries,
    signed_in,
)
from tests.blueprints.console.support.html import without_back
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.support.assignments import assign, read
from tests.blueprints.support.events import settle_next
from tests.support.world import Caller, World, unknown_id


def list_assignment_ids(browser: Browser, path: str = "/assignments") -> list[str]:
    """Open a list page and return its assignment IDs in order."""
    assert browser.get(path).status_code == 200
    return [
        without_back(item.all("a")[0].attributes["href"])[13:]
        for item in browser.page.all("th", scope="row")
    ]


def test_unassigned_work_is_listed_first_and_counted(
    world: World, alice: Caller, bob: Caller
) -> None:
    browser = signed_in(world)
    assert list_assignment_ids(browser) == []
    assert "No assignments yet" in browser.page.text
    done = assign(bob, alice)["assignment_id"]
    settle_next(alice, "ack")
    nobody = assign(bob, capability="none")["assignment_id"]
    runs = [assign(bob, alice)["assignment_id"] for _ in range(2)]
    assert list_assignment_ids(browser) == [nobody, *runs[::-1], done]
    (number,) = browser.page.all("b", **{"class": "assignments"})
    assert number.text == "1 unroutable"
    response = browser.get("/search", query_string={"q": done})
    assert response.headers["Location"] == f"/assignments/{done}"
    assert list_assignment_ids(browser, "/assignments?state=completed") == [done]
    assert list_assignment_ids(browser, "/assignments?agent=alice&state=assigned") == runs[::-1]
    assert list_assignment_ids(browser, "/assignments?agent=bob") == []
    browser.get("/overview")
    assert "1 assignment could not be routed" in browser.page.text
    assert browser.get("/assignments?page=forged").status_code == 404


def test_pagination_continues_across_states(world: World, alice: Caller, bob: Caller) -> None:
    ids = [assign(bob, alice)["assignment_id"] for _ in range(20)]
    ids += [assign(bob, capability="none")["assignment_id"] for _ in range(10)]
    browser = signed_in(world)
    seen = list_assignment_ids(browser)
    seen += list_assignment_ids(browser, browser.page.one("a", rel="next").attributes["href"])
    assert seen == ids[::-1]


def test_detail_shows_candidates_and_why_they_were_skipped(
    world: World, alice: Caller, bob: Caller
) -> None:
    admin_service = world.service("acme", "boss", ["tenant:agents:write"])
    assert admin_service.post(f"admin/agents/{bob.id}/pause").status_code == 200
    assignment = assign(bob, bob, alice, max_candidates=1)
    browser = signed_in(world)
    browser.get(f"/assignments/{assignment['assignment_id']}")
    rows = [[c.text for c in row.all("th") + row.all("td")] for row in browser.page.all("tr")[1:]]
    assert [(row[0], row[3]) for row in rows] == [
        ("bob", "The agent is paused."),
        ("alice selected", "\u2013"),
    ]
    assert "waiting for alice, which is offline. The assignment will not move" in browser.page.text
    check_markup(browser.page)
    check_style_size(browser.page)
    settle_next(alice, "reject", reason="not mine")
    browser.get(f"/assignments/{assignment['assignment_id']}")
    assert "has no agent. Reason: 1 candidate failed (max_candidates reached)." in browser.page.text
    (event,) = [a for a in browser.page.all("a") if a.text == "View last event"]
    assert browser.get(event.attributes["href"]).status_code == 200
    assert "quarantined" in browser.page.one("h1").text


def test_away_warning_needs_absent_agent_and_no_unread_timeout(
    world: World, alice: Caller, bob: Caller
) -> None:
    goes_on = assign(bob, alice, unread_timeout_seconds=300)["assignment_id"]
    stays = assign(bob, alice)["assignment_id"]
    browser = signed_in(world)
    for path, warned in ((goes_on, False), (stays, True)):
        browser.get(f"/assignments/{path}")
        assert ("will not move to another agent" in browser.page.text) is warned
    raw = decode_id(Prefix.AGENT, alice.id)
    assert raw is not None
    world.state.database.run(lambda s: write_presence(s, [raw]))
    browser.get(f"/assignments/{stays}")
    assert "This assignment is waiting for alice." in browser.page.text
    assert "will not move to another agent" not in browser.page.text


def test_cancel_requires_a_reason_and_is_audited(world: World, alice: Caller, bob: Caller) -> None:
    add_colleague(world)
    assignment = assign(bob, alice)
    path = f"/assignments/{assignment['assignment_id']}"
    browser = signed_in(world)
    browser.get(path)
    browser.send(f"{path}/cancel", audit_reason=" ")
    assert (browser.answer.status_code, read(bob, assignment)["state"]) == (422, "assigned")
    browser.send(f"{path}/cancel", audit_reason="ordered twice")
    assert browser.answer.headers["Location"] == path
    assert (read(bob, assignment)["state"], alice.claim()) == ("cancelled", [])
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.target, entry.reason) == (
        "event.cancel",
        assignment["assignment_id"],
        "ordered twice",
    )
    browser.get(path)
    assert "Cancel assignment…" not in browser.answer.text
    form = {"csrf": browser.token(), "audit_reason": "again"}
    assert browser.post(f"{path}/cancel", form).location == path
    world.state.database.run(lambda s: s.execute(update(Assignment).values(state="completed")))
    assert browser.post(f"{path}/cancel", form).status_code == 409
    assert "This assignment has already finished" in browser.page.text


def test_cancelling_claimed_work_asks_the_agent_to_stop(
    world: World, alice: Caller, bob: Caller
) -> None:
    assignment = assign(bob, alice)
    (event,) = alice.claim()
    path = f"/assignments/{assignment['assignment_id']}"
    browser = signed_in(world)
    browser.get(path)
    assert "alice will be asked to stop. If it acknowledges the event," in browser.page.text
    browser.send(f"{path}/cancel", audit_reason="enough")
    browser.get(path)
    assert "The agent was asked to stop. Reason: enough." in browser.page.text
    renewed = alice.post(
        f"A/inbox/{event['event_id']}/renew", {"claim_generation": event["claim_generation"]}
    )
    assert renewed.json["cancel_requested"] is True


@pytest.mark.slow
@pytest.mark.parametrize("role", [Role.OPERATOR, Role.TENANT_ADMIN])
def test_assignments_of_other_tenants_return_404(
    world: World, alice: Caller, bob: Caller, role: Role
) -> None:
    assignment_id = assign(bob, alice)["assignment_id"]
    nobody = assign(bob, capability="none")["assignment_id"]
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=role)
    assert (
        list_assignment_ids(rival) == list_assignment_ids(rival, "/assignments?agent=alice") == []
    )
    assert rival.page.all("b", **{"class": "assignments"}) == []
    form = {"csrf": rival.token(), "audit_reason": "theirs"}
    for named in (assignment_id, nobody, unknown_id("asg"), "x"):
        results = rival.get("/search", query_string={"q": named})
        assert (results.status_code, 'href="/assignments/' in results.text) == (200, False)
        assert rival.get(f"/assignments/{named}").status_code == 404
        assert rival.post(f"/assignments/{named}/cancel", form).status_code == 404
    assert len(alice.claim()) == 1
