"""Test how the settings affect passkeys, re-authentication and session timeouts."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, make_member, signed_in
from tests.blueprints.console.support.passkeys import ORIGIN
from tests.support.world import World

SENSITIVE_PAGE = "/members/invite"
PASSKEY_ROUTES = (
    "/account/passkeys/options",
    "/account/passkeys/new",
    "/sign-in/again/passkey/options",
    "/sign-in/again/passkey",
)
PROVIDER = {
    "public_url": ORIGIN,
    "oidc_issuer": "https://login.example.com",
    "oidc_client_id": "restante",
    "oidc_client_secret": "a-client-secret",
}


def test_pages_give_the_remedy_for_an_ip_address(world: World) -> None:
    browser = signed_in(world)
    for path in ("/sign-in", "/sign-in/again", "/account", "/account/passkeys/new"):
        assert "RESTANTE_PUBLIC_URL=http://localhost:8000" in browser.get(path).text
        assert "data-passkey" not in browser.answer.text


@pytest.mark.parametrize("settings", [PROVIDER])
def test_identity_provider_turns_off_passkeys_and_recovery_links(world: World) -> None:
    admin, browser = make_member(world, role=Role.TENANT_ADMIN), Browser(world)
    assert "data-passkey" not in browser.get("/sign-in").text
    form = browser.page.form("/sign-in/oidc")
    for path in ("/sign-in", "/sign-in/passkey/options"):
        assert browser.post(path, form).status_code == 404
    assert browser.signs_in(admin).headers["Location"] == "/overview"
    form = {"csrf": browser.token()}
    for path in PASSKEY_ROUTES:
        assert browser.post(path, form).status_code == 404
    assert browser.post(f"/members/{admin.public_id}/recovery", form).status_code == 409


@pytest.mark.parametrize(
    ("settings", "address", "headers", "status"),
    [
        ({}, "127.0.0.1", {}, 200),
        ({}, "192.0.2.9", {}, 303),
        ({}, "127.0.0.1", {"X-Forwarded-For": "192.0.2.9"}, 303),
        ({}, "127.0.0.1", {"X-Forwarded-Proto": "https"}, 303),
        ({"trusted_proxies": 1}, "127.0.0.1", {}, 303),
        ({"public_url": "https://restante.example.com"}, "127.0.0.1", {}, 303),
    ],
)
def test_only_a_demo_on_loopback_skips_reauthentication(
    world: World, address: str, headers: dict[str, str], status: int
) -> None:
    world.app.config["LOCAL_DEMO"] = True
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.address = address
    world.pass_time(601)
    assert browser.get(SENSITIVE_PAGE, headers=headers).status_code == status


def test_other_servers_on_loopback_require_reauthentication(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.address = "127.0.0.1"
    world.pass_time(601)
    assert browser.get(SENSITIVE_PAGE).status_code == 303


@pytest.mark.parametrize(
    "settings",
    [
        {
            "session_idle_seconds": 7_200,
            "session_lifetime_seconds": 10_000,
            "reauthentication_seconds": 4_000,
        }
    ],
)
def test_timeouts_are_configurable(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    world.pass_time(3_600)
    assert browser.get(SENSITIVE_PAGE).status_code == 200
    world.pass_time(3_600)
    assert browser.get(SENSITIVE_PAGE).headers["Location"].startswith("/sign-in/again")
    world.pass_time(3_600)
    assert browser.get("/account").headers["Location"] == "/sign-in?next=/account"
