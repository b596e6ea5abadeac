"""Test choosing the agent for a device login that does not name one."""

from __future__ import annotations

from restante.auth.oauth.device_flow import ANY_AGENT, DevicePollError
from restante.auth.oauth.refresh_tokens import LoginGrant
from tests.blueprints.console.login.test_device import agent, browser, submit_code
from tests.blueprints.console.support.browser import Browser, actions, device, poll_device
from tests.blueprints.support.world import Caller, World, unknown_id, verbs

__all__ = ["agent", "browser"]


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
        "The device will get 2 of the agent\N{RIGHT SINGLE QUOTATION MARK}s 4 scopes"
        in browser.page.text
    )
    browser.send("/device/approve", same="yes")
    world.pass_time(1)
    found = poll_device(world, waiting)
    assert isinstance(found, LoginGrant)
    assert sorted(map(str, found.scopes)) == ["agent:main:claim", "agent:main:read"]


def test_foreign_or_unknown_agent_cannot_be_picked(world: World, browser: Browser) -> None:
    world.tenant("rival", "main")
    rival = world.agent("rival", "other", verbs("main"))
    waiting = device(world)
    answers = []
    for agent_id in (rival.id, unknown_id("agt"), "nonsense"):
        submit_code(browser, waiting.user_code, agent=agent_id)
        answers.append((browser.answer.status_code, browser.page.one("p", role="alert").text))
        form = browser.page.form("/device/refuse") | {"same": "yes", "agent": agent}
        browser.post("/device/approve", form)
        assert browser.answer.status_code == 422
    assert set(answers) == {
        (422, "That agent does not exist or is no longer active. Select another agent.")
    }
    browser.post("/device/approve", browser.page.form("/device/refuse") | {"same": "yes"})
    assert (browser.answer.status_code, browser.heading) == (409, "No agents yet")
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
