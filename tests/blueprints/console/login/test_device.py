"""Test approving and denying device logins (RFC 8628) without JavaScript."""

from __future__ import annotations

from datetime import datetime

import pytest
from sqlalchemy import update

from restante.auth.oauth.device_flow import DevicePollError
from restante.auth.oauth.refresh_tokens import LoginGrant
from restante.models.auth import DeviceAuthorization
from restante.models.members import Role
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    audit_entries,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.logins import device, poll_device, submit_code
from tests.support.world import Caller, World, verbs

WRONG_CODE = "BCDFG-HJKLM"


def test_device_is_reviewed_approved_and_logs_in(
    world: World, browser: Browser, agent: Caller
) -> None:
    requested = "agent:main:read agent:main:claim"
    waiting = device(
        world, agent.id, requested_scope=requested, host="dock", user_agent="restante-agent/1.4"
    )
    submit_code(browser, waiting.user_code.lower().replace("-", " "))
    assert (browser.answer.status_code, browser.heading) == (
        200,
        "Approve this device for dock-tablet?",
    )
    shown = browser.page.text
    for expected in (
        waiting.user_code,
        agent.id,
        "acme",
        "Host: dock",
        "restante-agent/1.4",
        "192.0.2.1",
    ):
        assert expected in shown
    assert "Reported by the device (unverified)" in shown
    assert "Different from your IP address (192.0.2.9)" in shown
    assert "The device requests 2 of the agent\N{RIGHT SINGLE QUOTATION MARK}s 4 scopes" in shown
    assert [item.text for item in browser.page.all("ul")[0].all("code")] == [
        "agent:main:read",
        "agent:main:claim",
        "agent:main:memory",
        "agent:main:publish",
    ]
    assert poll_device(world, waiting, agent.id) is DevicePollError.PENDING
    browser.send("/device/approve", same="yes")
    assert (browser.answer.status_code, browser.heading) == (
        200,
        "Device approved for dock-tablet",
    )
    world.pass_time(6)
    found = poll_device(world, waiting, agent.id)
    assert isinstance(found, LoginGrant)
    assert sorted(map(str, found.scopes)) == ["agent:main:claim", "agent:main:read"]
    entry = next(entry for entry in audit_entries(world) if entry.action == "device.approve")
    assert (entry.target, entry.address, entry.outcome) == (agent.id, "192.0.2.9", "done")
    assert entry.reason == "dock at 192.0.2.1: agent:main:read agent:main:claim"
    assert entry.request_id == browser.answer.headers["X-Request-Id"]


def test_link_shows_the_request_without_approving(
    world: World, browser: Browser, agent: Caller
) -> None:
    waiting = device(world, agent.id)
    before = audit_entries(world)
    for _ in range(2):
        browser.get(f"/device?user_code={waiting.user_code}&same=yes")
        assert browser.answer.status_code == 200
    assert browser.heading == "Approve this device for dock-tablet?"
    assert waiting.user_code in browser.page.text
    assert "Continue only if you just started this login yourself." in browser.page.text
    assert audit_entries(world) == before
    assert browser.send("/device/approve").status_code == 422, "a link cannot confirm the code"
    assert poll_device(world, waiting, agent.id) is DevicePollError.PENDING
    browser.send("/device/approve", same="yes")
    assert browser.heading == "Device approved for dock-tablet"


def test_wrong_codes_in_links_are_rate_limited(browser: Browser) -> None:
    statuses = [browser.get(f"/device?user_code={WRONG_CODE}").status_code for _ in range(11)]
    assert statuses == [404] * 10 + [429]


def test_approval_requires_confirming_the_code(
    world: World, browser: Browser, agent: Caller
) -> None:
    waiting = device(world, agent.id)
    submit_code(browser, waiting.user_code)
    assert "required" in browser.page.one("input", name="same").attributes
    browser.send("/device/approve")
    assert browser.answer.status_code == 422
    assert browser.page.one("p", role="alert").text.startswith("To approve the device, confirm")
    assert poll_device(world, waiting, agent.id) is DevicePollError.PENDING
    browser.send("/device/approve", same="yes")
    assert browser.answer.status_code == 200


def test_denied_device_gets_access_denied(world: World, browser: Browser, agent: Caller) -> None:
    waiting = device(world, agent.id)
    submit_code(browser, waiting.user_code)
    browser.send("/device/refuse")
    assert (browser.answer.status_code, browser.heading) == (200, "Request denied")
    assert poll_device(world, waiting, agent.id) is DevicePollError.DENIED
    assert actions(world)[-1] == ("device.deny", "done")


def test_repeated_submit_keeps_the_first_decision(
    world: World, browser: Browser, agent: Caller
) -> None:
    """The decision also stands when a later submit says the opposite."""
    waiting = device(world, agent.id)
    submit_code(browser, waiting.user_code)
    form = browser.page.form("/device/approve") | {"same": "yes"}
    heading = "Device approved for dock-tablet"
    for path in ("/device/approve", "/device/approve", "/device/refuse", "/device"):
        browser.post(path, form)
        assert (browser.answer.status_code, browser.heading) == (200, heading), path
    assert [action for action, _ in actions(world)].count("device.approve") == 1
    assert ("device.deny", "done") not in actions(world)
    colleague = signed_in(world, email="b@example.com", role=Role.TENANT_ADMIN)
    submit_code(colleague, waiting.user_code)
    assert colleague.heading == "Code not found"


def test_all_invalid_codes_get_the_same_page(world: World, browser: Browser, agent: Caller) -> None:
    world.tenant("rival", "main")
    rival = world.agent("rival", "dock-tablet", verbs("main"))
    foreign, over, decided = device(world, rival.id), device(world, agent.id), device(world)
    stranger = signed_in(world, tenant="rival", role=Role.TENANT_ADMIN)
    submit_code(stranger, decided.user_code, agent=rival.id)
    stranger.send("/device/refuse")
    pages = []
    for code in (WRONG_CODE, foreign.user_code, decided.user_code, "", "x" * 300):
        submit_code(browser, code)
        assert browser.answer.status_code == 404
        pages.append(normalize_page(browser, code))
    expired = update(DeviceAuthorization).values(expires_at=datetime(2000, 1, 1))
    world.state.database.run(lambda s: s.execute(expired))
    submit_code(browser, over.user_code)
    pages.append(normalize_page(browser, over.user_code))
    assert set(pages) == {pages[0]}
    assert "Code not found" in pages[0]
    assert actions(world).count(("device.refuse", "refused")) == 1
    world.state.audit_repeats.end_window(world.state.database)
    assert audit_entries(world)[-1].reason.startswith("5 more")
    assert not [e for e in audit_entries(world) if foreign.user_code in repr(e)]


def normalize_page(browser: Browser, code: str) -> str:
    """Return the page's content without the submitted code, the form's key and the request ID."""
    text = browser.answer.text.partition("<main")[2]
    typed = browser.page.one("input", name="user_code").attributes["value"]
    form_key = browser.page.form("/device")["form_key"]
    for part in (f'value="{typed}"', form_key, browser.answer.headers["X-Request-Id"]):
        text = text.replace(part, "")
    assert code[:64] == typed
    return text


@pytest.mark.slow
def test_ten_wrong_codes_trigger_rate_limit(world: World, browser: Browser, agent: Caller) -> None:
    waiting = device(world, agent.id)
    for _ in range(10):
        assert submit_code(browser, WRONG_CODE).answer.status_code == 404
    browser.get("/device")
    browser.send("/device", user_code=waiting.user_code)
    assert (browser.answer.status_code, browser.heading) == (429, "Too many attempts")
    assert 1 <= int(browser.answer.headers["Retry-After"]) <= 60
    neighbour = signed_in(world, email="b@example.com", role=Role.TENANT_ADMIN)
    assert submit_code(neighbour, waiting.user_code).answer.status_code == 429, "from that address"
    neighbour.address = "198.51.100.1"
    assert submit_code(neighbour, waiting.user_code).answer.status_code == 200
    world.pass_time(61)
    assert submit_code(browser, waiting.user_code).answer.status_code == 200


@pytest.mark.parametrize(
    ("asked", "why"),
    [
        ("agent:main:callback", "The scope agent:main:callback is not granted to this client."),
        ("agent:nowhere:read", "The scope agent:nowhere:read is not granted to this client."),
    ],
)
def test_request_for_ungranted_scopes_can_only_be_denied(
    world: World, browser: Browser, agent: Caller, asked: str, why: str
) -> None:
    waiting = device(world, agent.id, requested_scope=asked)
    submit_code(browser, waiting.user_code)
    assert why in browser.page.text
    assert browser.page.one("main").buttons() == ["Deny request"]
    form = browser.page.form("/device/refuse") | {"same": "yes"}
    browser.post("/device/approve", form)
    assert browser.answer.status_code == 409
    assert poll_device(world, waiting, agent.id) is DevicePollError.PENDING
    browser.post("/device/refuse", form)
    assert browser.heading == "Request denied"


def test_other_logins_of_the_agent_are_counted(world: World, agent: Caller) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    for expected in ("Other logins None", "Other logins 1 login, last active"):
        waiting = device(world, agent.id)
        submit_code(browser, waiting.user_code)
        assert expected in browser.page.text
        browser.send("/device/approve", same="yes")
        assert isinstance(poll_device(world, waiting, agent.id), LoginGrant)


def test_signed_out_user_returns_to_device_page_after_sign_in(world: World, agent: Caller) -> None:
    waiting = device(world, agent.id)
    browser = Browser(world)
    browser.get(f"/device?user_code={waiting.user_code}")
    assert browser.answer.status_code == 303
    lead = browser.answer.headers["Location"]
    assert lead == f"/sign-in?next=/device%3Fuser_code%3D{waiting.user_code}"
    assert "/device" in browser.get(lead).text
    begun = browser.signs_in(make_member(world, role=Role.TENANT_ADMIN))
    assert begun.headers["Location"] == f"/device?user_code={waiting.user_code}"
    browser.get(begun.headers["Location"])
    assert browser.page.form("/device/approve")["user_code"] == waiting.user_code
    again = signed_in(world, email="b@example.com", role=Role.TENANT_ADMIN)
    assert again.answer.headers["Location"] == "/overview", "the next URL is stored per browser"


def test_platform_admin_cannot_open_device_page(world: World, agent: Caller) -> None:
    browser = signed_in(world, tenant=None, role=Role.PLATFORM_ADMIN)
    browser.get("/device")
    assert browser.answer.status_code == 403
    assert "You need the tenant admin role to" in browser.page.text
    assert browser.answer.headers["X-Request-Id"] in browser.page.text
    assert actions(world)[-1] == ("request.refuse", "refused")
    assert audit_entries(world)[-1].target == "/device"
    assert '"/device' not in browser.get("/account").text
