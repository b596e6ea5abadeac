"""Test choosing or creating the agent of a device login, and narrowing its scopes."""

from __future__ import annotations

import pytest

from restante.auth.oauth.device_flow import ANY_AGENT, DevicePollError
from restante.auth.oauth.refresh_tokens import LoginGrant
from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, actions, signed_in
from tests.blueprints.console.support.logins import device, poll_device, submit_code
from tests.support.world import Caller, World, unknown_id, verbs

NEW_AGENT = "Approve this device for a new agent?"


def test_admin_picks_the_agent_when_device_names_none(
    world: World, browser: Browser, agent: Caller
) -> None:
    for number in range(20):
        world.agent("acme", f"worker-{number:02}", verbs("main"))
    world.tenant("rival", "main")
    rival = world.agent("rival", "worker-of-a-rival", verbs("main"))
    waiting = device(world, ANY_AGENT)
    submit_code(browser, waiting.user_code)
    assert (browser.answer.status_code, browser.heading) == (200, "Select an agent")
    assert rival.id not in browser.answer.text
    listed = browser.page.all("button", name="agent")
    assert (len(listed), listed[0].text.split()[0]) == (12, "dock-tablet")
    browser.send("/device", index=2)  # Next
    assert browser.page.all("button", name="agent")[0].text.startswith("worker-11")
    browser.send("/device", named="DOCK")
    assert [item.attributes["value"] for item in browser.page.all("button", name="agent")] == [
        agent.id
    ]
    for named in ("%", "_", "no such"):
        browser.send("/device", named=named)
        assert browser.page.all("button", name="agent") == []
    browser.send("/device", agent=agent.id)
    assert browser.heading == "Approve this device for dock-tablet?"
    assert (
        "The device requests 4 of the agent\N{RIGHT SINGLE QUOTATION MARK}s 4 scopes"
        in browser.page.text
    )
    browser.send("/device/approve", same="yes")
    world.pass_time(1)
    found = poll_device(world, waiting)
    assert isinstance(found, LoginGrant)
    assert set(map(str, found.scopes)) == set(verbs("main", "read", "claim", "publish", "memory"))


def test_foreign_or_unknown_agent_cannot_be_picked(world: World, browser: Browser) -> None:
    world.tenant("rival", "main")
    rival = world.agent("rival", "other", verbs("main"))
    waiting = device(world)
    answers = []
    for agent_id in (rival.id, unknown_id("agt"), "nonsense"):
        submit_code(browser, waiting.user_code, agent=agent_id)
        answers.append((browser.answer.status_code, browser.page.one("p", role="alert").text))
        form = browser.page.form("/device/refuse") | {"same": "yes", "agent": agent_id}
        browser.post("/device/approve", form)
        assert browser.answer.status_code == 422
    assert set(answers) == {
        (422, "That agent does not exist or is no longer active. Select another agent.")
    }
    browser.post("/device/approve", browser.page.form("/device/refuse") | {"same": "yes"})
    assert (browser.answer.status_code, browser.heading) == (409, NEW_AGENT)
    assert poll_device(world, waiting) is DevicePollError.PENDING
    assert ("device.approve", "done") not in actions(world)


def test_agent_other_than_the_requested_one_is_rejected(
    world: World, browser: Browser, agent: Caller
) -> None:
    other = world.agent("acme", "other", verbs("main"))
    waiting = device(world, agent.id)
    submit_code(browser, waiting.user_code, agent=other.id)
    assert browser.heading == "Approve this device for dock-tablet?"
    browser.send("/device/approve", same="yes", agent=other.id)
    assert browser.answer.status_code == 409
    assert poll_device(world, waiting, agent.id) is DevicePollError.PENDING


def test_admin_can_narrow_but_not_widen_a_login(
    world: World, browser: Browser, agent: Caller
) -> None:
    waiting = device(world, agent.id, requested_scope="agent:main:read agent:main:claim")
    form = submit_code(browser, waiting.user_code).page.form("/device/approve")
    del form["scope"]
    for typed in ({}, {"scope": "agent:main:publish"}, {"scope": "agent:main:callback"}):
        assert browser.post("/device/approve", form | typed | {"same": "yes"}).status_code == 409
        assert "Select " in browser.page.one("p", role="alert").text
    assert browser.send("/device/approve", scope="agent:main:read").status_code == 422
    browser.send("/device/approve", same="yes")  # The form has kept the selection.
    assert list(map(str, poll_device(world, waiting, agent.id).scopes)) == ["agent:main:read"]


def test_agent_with_more_grants_than_a_token_holds_can_log_in(world: World) -> None:
    world.tenant("wide", *(f"p{number}" for number in range(17)))
    world.agent("wide", "all", verbs("*", "read", "claim", "publish"), scopes=["agent:p0:read"])
    waiting = device(world, agent_name="all")
    admin = submit_code(signed_in(world, tenant="wide", role=Role.TENANT_ADMIN), waiting.user_code)
    assert "only the selected ones (at most 50)" in admin.page.text
    admin.send("/device/approve", same="yes")
    assert len(poll_device(world, waiting).scopes) == 51


def test_name_is_looked_up_only_in_the_admins_tenant(
    world: World, browser: Browser, agent: Caller
) -> None:
    world.tenant("rival", "main")
    world.agent("rival", "theirs", verbs("main"))
    headings = []
    for name in ("dock-tablet", "theirs", "unknown"):
        form = {"client_id": ANY_AGENT, "agent_name": name}
        started = Browser(world).post("/oauth/device_authorization", form)
        assert started.status_code == 200
        headings.append(submit_code(browser, started.get_json()["user_code"]).heading)
    assert headings == ["Approve this device for dock-tablet?", NEW_AGENT, NEW_AGENT]
    assert browser.send("/device/approve", same="yes", agent=agent.id).status_code == 409


@pytest.mark.parametrize("name", ["triage", None])
def test_one_form_creates_the_agent_and_approves(
    world: World, browser: Browser, agent: Caller, name: str | None
) -> None:
    waiting = device(world, agent_name=name)
    submit_code(browser, waiting.user_code)
    if name is None:
        browser.send("/device", index=-1)  # New agent
    form = browser.page.form("/device/approve") | {
        "same": "yes",
        "name": "triage",
        "project": "main",
    }
    for _ in range(2):
        browser.post("/device/approve", form)
        assert browser.heading == "Device approved for triage"
    scopes = poll_device(world, waiting).scopes
    assert set(map(str, scopes)) == set(verbs("main", "read", "claim", "publish", "memory"))


@pytest.mark.parametrize(
    "typed",
    [
        {"same": ""},
        {"new_project": "a b"},
        {"shown": "scopes"},
        {"name": "other"},
        {"user_code": "B"},
    ],
)
def test_failed_approval_creates_nothing(
    world: World, browser: Browser, typed: dict[str, str]
) -> None:
    waiting = device(world, agent_name="triage")
    form = submit_code(browser, waiting.user_code).page.form("/device/approve")
    before = len(actions(world))
    browser.post("/device/approve", form | {"same": "yes", "new_project": "shop"} | typed)
    assert browser.answer.status_code in (404, 422)
    assert "done" not in [outcome for _, outcome in actions(world)[before:]]
    assert submit_code(browser, waiting.user_code).heading == NEW_AGENT


def test_agent_created_during_the_review_needs_its_own_review(
    world: World, browser: Browser
) -> None:
    waiting = device(world, agent_name="triage")
    submit_code(browser, waiting.user_code)
    world.agent("acme", "triage", verbs("main"))
    assert browser.send("/device/approve", same="yes", project="main").status_code == 409
    assert browser.heading == "Approve this device for triage?"
    assert poll_device(world, waiting) is DevicePollError.PENDING
