"""Test reassigning an assignment in the console."""

from __future__ import annotations

import pytest

from restante.permissions.roles import Role
from tests.blueprints.console.support.browser import (
    Browser,
    add_colleague,
    audit_entries,
    signed_in,
)
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.producers.test_routing import set_agent
from tests.blueprints.support.assignments import assign, read, settle
from tests.blueprints.support.world import Caller, World, unknown_id, verbs


@pytest.fixture
def carol(world: World) -> Caller:
    return world.agent("acme", "carol", verbs("main"))


def choices(browser: Browser) -> list[tuple[str, bool]]:
    """Return the value and checked state of each candidate's radio button."""
    found = browser.page.all("input", type="radio")
    return [(item.attributes["value"], "checked" in item.attributes) for item in found]


def can_submit(browser: Browser) -> bool:
    """Return whether the submit button is shown instead of the no-candidates notice."""
    there = "Reassign work" in browser.page.buttons()
    assert there is ("No agent is available" not in browser.page.text)
    return there


def test_reassign_by_policy_needs_a_reason_and_runs_once(
    world: World, alice: Caller, bob: Caller, carol: Caller
) -> None:
    add_colleague(world)
    assignment = assign(bob, alice, carol)
    path = f"/assignments/{assignment['assignment_id']}"
    browser = signed_in(world)
    browser.get(path)
    (link,) = [a for a in browser.page.all("a") if a.text == "Reassign…"]
    browser.get(link.attributes["href"])
    assert "This assignment is waiting for alice." in browser.page.text
    assert choices(browser) == [("policy", True)]
    assert "carol (selected by the routing policy)" in browser.page.text
    assert "alice already has this assignment." in browser.page.text
    check_markup(browser.page)
    check_style_size(browser.page)
    browser.send(f"{path}/reassign", why=" ")
    assert (browser.answer.status_code, read(bob, assignment)["agent_id"]) == (422, alice.id)
    assert choices(browser) == [("policy", True)]
    form = {**browser.page.form(f"{path}/reassign"), "why": "alice sleeps"}
    for _ in range(2):  # A double submit reassigns once.
        browser.post(f"{path}/reassign", form)
        assert browser.answer.headers["Location"] == path
    assert read(bob, assignment)["agent_id"] == carol.id
    assert len(read(bob, assignment)["routing"]) == 2
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.actor_kind, entry.reason) == (
        "assignment.reassign",
        "operator",
        f"to {carol.id}: alice sleeps",
    )
    browser.get(path)
    assert "This assignment is waiting for carol" in browser.page.text


def test_reassign_to_an_agent_chosen_by_name(
    world: World, alice: Caller, bob: Caller, carol: Caller
) -> None:
    assignment = assign(bob, alice)
    set_agent(world, carol, paused=True)
    path = f"/assignments/{assignment['assignment_id']}/reassign"
    browser = signed_in(world)
    browser.get(path)
    assert choices(browser) == []
    assert not can_submit(browser)
    assert "The routing policy (in order) found no eligible agent." in browser.page.text
    browser.get(f"{path}?also=nobody")
    assert "This agent cannot be added." in browser.page.text
    browser.get(f"{path}?also=carol")
    assert choices(browser) == [(carol.id, True)]
    assert can_submit(browser)
    assert "is paused" in browser.page.text
    browser.send(path, consider="yes", also="nobody", why="carol asked")
    assert "This agent cannot be added." in browser.page.text
    browser.send(path, consider="yes", also="carol")
    assert browser.answer.status_code == 200
    assert browser.page.form(path)["why"] == "carol asked"
    assert choices(browser) == [(carol.id, True)]
    assert read(bob, assignment).get("agent_id") != carol.id
    browser.send(path, to="")
    assert browser.answer.status_code == 422
    browser.send(path, why="carol asked", to=carol.id)
    assert read(bob, assignment)["agent_id"] == carol.id


def test_reassigning_claimed_work_requires_force(
    world: World, alice: Caller, bob: Caller, carol: Caller
) -> None:
    assignment = assign(bob, alice, carol)
    path = f"/assignments/{assignment['assignment_id']}/reassign"
    browser = signed_in(world)
    browser.get(path)
    early = browser.page.form(path)
    alice.claim()
    browser.post(path, {**early, "why": "stuck"})
    assert browser.answer.status_code == 422
    assert "the work may be done twice" in browser.page.one("div", role="alert").text
    assert "alice is working on this assignment." in browser.page.text
    browser.send(path, why="stuck", force="yes")
    assert read(bob, assignment)["agent_id"] == carol.id


def test_changed_policy_choice_returns_409(
    world: World, alice: Caller, bob: Caller, carol: Caller
) -> None:
    assignment = assign(bob, alice, carol, bob)
    path = f"/assignments/{assignment['assignment_id']}/reassign"
    browser = signed_in(world)
    browser.get(path)
    set_agent(world, carol, paused=True)
    browser.send(path, why="alice sleeps")
    assert browser.answer.status_code == 409
    assert "bob (selected by the routing policy)" in browser.page.text
    assert read(bob, assignment)["agent_id"] == alice.id


def test_finished_assignment_cannot_be_reassigned(world: World, alice: Caller, bob: Caller) -> None:
    assignment = assign(bob, alice)
    path = f"/assignments/{assignment['assignment_id']}"
    browser = signed_in(world)
    settle(alice, "ack")
    browser.get(path)
    assert "Reassign…" not in browser.page.text
    assert browser.get(f"{path}/reassign").status_code == 409
    assert "This assignment has already finished" in browser.page.text
    form = {"csrf": browser.token(), "why": "again", "to": alice.id}
    assert browser.post(f"{path}/reassign", form).status_code == 409


@pytest.mark.slow
@pytest.mark.parametrize("role", [Role.OPERATOR, Role.TENANT_ADMIN])
def test_wu_039_reassign_does_not_reach_or_reveal_other_tenants(
    world: World, alice: Caller, bob: Caller, role: Role
) -> None:
    assignment = assign(bob, alice)
    world.tenant("rival", "main")
    theirs = world.agent("rival", "theirs", verbs("main"))
    work = assign(theirs, theirs)
    rival = signed_in(world, tenant="rival", email="r@example.com", role=role)
    form = {"csrf": rival.token(), "why": "mine", "to": theirs.id}
    for named in (assignment["assignment_id"], unknown_id("asg"), "x"):
        assert rival.get(f"/assignments/{named}/reassign").status_code == 404
        assert rival.post(f"/assignments/{named}/reassign", form).status_code == 404
    path = f"/assignments/{work['assignment_id']}/reassign"
    actual = set()
    for agent in (alice.id, unknown_id("agt")):
        rival.get(path, query_string={"also": agent})
        assert rival.answer.status_code == 200
        actual.add(rival.page.one("main").text.replace(agent, ""))
        rival.post(path, {**form, "to": agent})
        assert rival.answer.status_code == 422
    assert len(actual) == 1
    assert read(bob, assignment)["agent_id"] == alice.id
