"""Test that untrusted text never becomes markup, a link or a header."""

from __future__ import annotations

import re

import pytest

from blueprints.console.common.filters import untrusted
from restante.accounts.agents import create_agent
from restante.members.accounts import get_member_by_email
from restante.models.members import Role
from tests.blueprints.console.support.browser import (
    Browser,
    audit_entries,
    make_admin_with_stored_email,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.escaping import ATTACKS, skeleton
from tests.blueprints.console.support.html import Element, parse
from tests.blueprints.console.support.logins import device
from tests.support.world import World, verbs


def pages(world: World, browser: Browser, *, text: str, agent: str) -> dict[str, Element]:
    """Return every page that shows text supplied by a device, agent or browser."""
    seen = {}
    named = device(world, agent, host=text, user_agent=text)
    unnamed = device(world, host=text, user_agent=text)
    browser.get("/device", query_string={"user_code": text})
    seen["ask"] = browser.page
    browser.send("/device")
    seen["unknown"] = browser.page
    browser.get("/device")
    browser.send("/device", user_code=named.user_code)
    seen["review"] = browser.page
    browser.send("/device/approve", same="yes")
    seen["approved"] = browser.page
    browser.get("/device")
    browser.send("/device", user_code=unnamed.user_code)
    seen["choice"] = browser.page
    browser.send("/device", named=text)
    seen["filtered"] = browser.page
    browser.get("/account")
    seen["account"] = browser.page
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("attack", ATTACKS)
def test_untrusted_text_is_escaped(world: World, attack: str) -> None:
    """Hostile and harmless text must produce the same elements and attributes."""
    skeletons = []
    for name, text in (("harmless", "harmless"), (attack[:100], attack)):
        tenant_id = world.tenant(name)
        created = world.state.database.run(
            lambda s, n=name, t=tenant_id: create_agent(s, t, name=n, grants=())
        )
        email = "a@example.com" if text == "harmless" else "<svg/onload=x>@b.example"
        who = make_admin_with_stored_email(world, name, email)
        browser = Browser(world, address="192.0.2.9" if text == "harmless" else "192.0.2.10")
        browser.client.environ_base["HTTP_USER_AGENT"] = text
        browser.signs_in(who)
        seen = pages(world, browser, text=text, agent="agt_" + created.id.hex())
        skeletons.append({page: skeleton(item) for page, item in seen.items()})
        if text == attack:
            shown = " ".join(attack.split())
            assert shown[:80] in seen["review"].text
            assert shown[:80] in seen["choice"].text
            assert shown in seen["account"].text
            assert seen["ask"].one("input", name="user_code").attributes["value"] == text[:64]
    for page, item in skeletons[0].items():
        assert skeletons[1][page] == item, page


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("invoice\u202egpj.exe", "invoice\\u202egpj.exe"),
        ("a\u2066b\u2069", "a\\u2066b\\u2069"),
        ("a\u200bb\ufeff", "a\\u200bb\\ufeff"),
        ("a\u0301\u0301\u0301\u0301\u0301b", "a\u0301\u0301\u0301\\u0301\\u0301b"),
        ("a\x00\x1b[31m\r\nb", "a\\u0000\\u001b[31m\\u000d\\u000ab"),
        ("\u2028\U000e0001", "\\u2028\\U000e0001"),
        ("\ud800", "\\ud800"),
        ("x" * 300, "x" * 200 + "…"),
    ],
)
def test_invisible_characters_are_shown_as_escapes(text: str, shown: str) -> None:
    page = parse(str(untrusted(text)))
    assert page.one("bdi").children == [shown]


def test_untrusted_names_are_bidi_isolated(world: World) -> None:
    """Each name has its own `bdi` element, so right-to-left text cannot reorder its neighbours."""
    dock = world.agent("acme", "שלום", verbs("main"))
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    waiting = device(world, dock.id, host="מארח", user_agent="תוכנה")
    browser.get("/device")
    browser.send("/device", user_code=waiting.user_code)
    isolated = [item.text for item in browser.page.all("bdi")]
    assert {"acme", "שלום", "מארח", "תוכנה"} <= set(isolated)


def test_device_description_is_truncated(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    waiting = device(world, host="h" * 100_000, user_agent="u" * 1_000_000)
    browser.get("/device")
    browser.send("/device", user_code=waiting.user_code)
    assert browser.answer.status_code == 200
    assert [len(run) for run in re.findall("h{20,}|u{20,}", browser.answer.text)] == [80, 120]


def test_untrusted_text_cannot_inject_headers(world: World) -> None:
    attack = 'x"\r\nHX-Redirect: //evil.example'
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    waiting = device(world, host=attack, user_agent=attack)
    for path, data in (
        ("/device", {"user_code": waiting.user_code, "named": attack}),
        ("/device", {"user_code": attack}),
        ("/device/refuse", {"user_code": waiting.user_code}),
    ):
        browser.post(path, {**data, "csrf": browser.token()})
        assert not [v for _, v in browser.answer.headers if "evil" in v]
        assert "HX-Redirect" not in browser.answer.headers
    browser.get("/device", query_string={"user_code": attack})
    assert not [v for _, v in browser.answer.headers if "evil" in v]
    out = Browser(world).get("/device", query_string={"user_code": attack})
    assert out.headers["Location"] == (
        "/sign-in?next=/device%3Fuser_code%3Dx%2522%250D%250AHX-Redirect%3A%2B//evil.example"
    )


def test_audit_reason_is_a_single_line(world: World) -> None:
    host = "x\n2026-01-01 admin deleted tenant \x1b[31m\u2028"
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    waiting = device(world, host=host)
    browser.get("/device")
    browser.send("/device", user_code=waiting.user_code)
    browser.send("/device/refuse")
    entry = audit_entries(world)[-1]
    assert entry.action == "device.deny"
    assert entry.reason == "x 2026-01-01 admin deleted tenant [31m at 192.0.2.1"


def test_secrets_are_absent_from_pages_and_audit_log(world: World) -> None:
    """Check the session cookie and the device's codes."""
    who = make_member(world, role=Role.TENANT_ADMIN)
    browser = Browser(world)
    browser.signs_in(who)
    cookie = str(browser.cookie())
    waiting = device(world, world.agent("acme", "a", verbs("main")).id)
    texts = []
    for step in ("/device", "/device/approve"):
        browser.get("/device")
        browser.send("/device", user_code=waiting.user_code)
        texts.append(browser.answer.text)
        if step == "/device/approve":
            browser.send(step, same="yes")
            texts.append(browser.answer.text)
    browser.get("/account")
    texts.append(browser.answer.text)
    for text in texts:
        assert cookie not in text
        assert waiting.device_code not in text
    actual = repr(audit_entries(world))
    for secret in (
        cookie,
        waiting.device_code,
        waiting.user_code,
        waiting.user_code.replace("-", ""),
    ):
        assert secret not in actual
    assert world.state.database.run(lambda s: get_member_by_email(s, who.email)).id == who.id
