"""Test member sign-in in a browser with two real OpenID Connect providers."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.end_to_end.browser.navigation import double_click, open_tab, slow_down
from tests.end_to_end.browser.passkeys import age_sessions
from tests.support.factories import enroll_tenant
from tests.support.ports import free_port
from tests.support.programs.chromium import STEP_MILLISECONDS
from tests.support.programs.identity_providers import (
    RunningProvider,
    start_mock_provider,
    start_npm_provider,
)
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import LiveServer

PEOPLE = [
    {"sub": "ops", "email": "ops@example.com", "email_verified": True},
    {"sub": "nobody", "email": "nobody@example.com", "email_verified": True},
    {"sub": "unverified", "email": "unverified@example.com", "email_verified": False},
]
pytestmark = [
    pytest.mark.version_matrix(reason="repeats the sign-in for each identity provider"),
    pytest.mark.timeout(400),
]


class AtNpm:
    """How a person signs in at oidc-provider: a name, any password, consent."""

    def sign_in(self, page: Page, name: str) -> None:
        page.get_by_placeholder("Enter any login").fill(name)
        page.get_by_placeholder("and password").fill("x")
        page.get_by_role("button", name="Sign-in").click()
        consent = page.get_by_role("button", name="Continue")
        expect(consent.or_(page.locator("main.card"))).to_be_visible(timeout=STEP_MILLISECONDS)
        if consent.is_visible():
            consent.click()


class AtMock:
    """At oidc-provider-mock: one of the predefined people."""

    def sign_in(self, page: Page, name: str) -> None:
        page.get_by_role("button", name=name, exact=True).click()


@pytest.fixture(params=["oidc-provider", "oidc-provider-mock"])
def provider_driver(request: pytest.FixtureRequest) -> AtNpm | AtMock:
    return AtNpm() if request.param == "oidc-provider" else AtMock()


@pytest.fixture
def provider(
    provider_driver: AtNpm | AtMock, port: int, tmp_path: Path
) -> Iterator[RunningProvider]:
    log = tmp_path / "provider.log"
    if isinstance(provider_driver, AtNpm):
        back = f"http://127.0.0.1:{port}/sign-in/oidc/return"
        made = skip_if_unavailable(lambda: start_npm_provider(back, log))
    else:
        made = skip_if_unavailable(
            lambda: start_mock_provider([json.dumps(one) for one in PEOPLE], log)
        )
    yield made
    made.process.kill_group()


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def served(provider: RunningProvider, port: int, tmp_path: Path) -> Iterator[LiveServer]:
    """A console that trusts the provider; ops@example.com and unverified@example.com are invited."""
    with LiveServer.in_folder(tmp_path, port=port, settings=provider.settings) as started:
        enroll_tenant(started.database, name="acme")
        for name in ("ops", "unverified"):
            words = ("--tenant", "acme", "--email", f"{name}@example.com", "--role", "tenant_admin")
            started.command.json("member", "invite", *words)
        yield started


@pytest.fixture
def visit(browser: Browser) -> Iterator[Callable[[], Page]]:
    """Return a factory of pages with fresh sessions. CSP violations fail the test."""
    broken: list[str] = []
    contexts = []

    def new() -> Page:
        contexts.append(browser.new_context())
        page = open_tab(contexts[-1])
        page.on(
            "console",
            lambda said: broken.append(said.text) if "Content Security" in said.text else None,
        )
        return page

    yield new
    for context in contexts:
        context.close()
    assert not broken


def begin(page: Page, served: LiveServer) -> None:
    page.goto(f"{served.url}/device")
    page.get_by_role("button", name=re.compile("^Sign in with 127")).click()
    page.wait_for_url(lambda url: not url.startswith(served.url))


def test_sign_in_reauthenticate_and_sign_out(
    visit: Callable[[], Page],
    served: LiveServer,
    provider_driver: AtNpm | AtMock,
) -> None:
    page = visit()
    begin(page, served)
    provider_driver.sign_in(page, "ops")
    page.wait_for_url(f"{served.url}/device")
    page.goto(f"{served.url}/account")
    expect(page.get_by_role("heading", level=1)).to_have_text("Your account")
    expect(page.get_by_role("main")).to_contain_text("ops@example.com")

    page.goto(f"{served.url}/sign-in/again?next=/account")
    page.get_by_role("button", name="Confirm with").click()
    page.wait_for_url(lambda url: not url.startswith(served.url))
    provider_driver.sign_in(page, "ops")  # prompt=login makes oidc-provider show its form again.
    page.wait_for_url(f"{served.url}/account")

    page.goto(f"{served.url}/sign-in/again?next=/account")
    page.get_by_role("button", name="Confirm with").click()
    page.wait_for_url(lambda url: not url.startswith(served.url))
    provider_driver.sign_in(page, "nobody")
    expect(page.get_by_role("heading", level=1)).to_have_text(
        "You signed in with a different account"
    )

    page.goto(f"{served.url}/account")
    page.get_by_role("button", name="Sign out").click()
    page.wait_for_url(f"{served.url}/signed-out")
    expect(page.get_by_role("link", name="Sign out of")).to_be_visible()
    page.go_back()
    page.goto(f"{served.url}/account")
    page.wait_for_url(f"{served.url}/sign-in?next=/account")


def test_double_clicks_confirm_an_action_once(
    visit: Callable[[], Page], served: LiveServer, provider_driver: AtNpm | AtMock
) -> None:
    page = visit()
    begin(page, served)
    provider_driver.sign_in(page, "ops")
    page.wait_for_url(f"{served.url}/device")
    page.goto(f"{served.url}/members/invite")
    age_sessions(served.database, timedelta(minutes=11))
    page.get_by_label("Email").fill("new@example.com")
    slow_down(page)
    double_click(page.get_by_role("main").get_by_role("button", name="Invit"))
    double_click(page.get_by_role("button", name="Confirm with"))
    page.wait_for_url(lambda url: not url.startswith(served.url))
    provider_driver.sign_in(page, "ops")
    double_click(page.get_by_role("button", name="Invite member"))
    expect(page.get_by_role("heading", level=1)).to_have_text("Invitation for new@example.com")


@pytest.mark.parametrize(
    ("name", "heading"),
    [("nobody", "You do not have access"), ("unverified", "Your email address is not verified")],
)
def test_rejected_user_sees_their_email_and_can_switch_account(
    visit: Callable[[], Page],
    served: LiveServer,
    provider_driver: AtNpm | AtMock,
    name: str,
    heading: str,
) -> None:
    page = visit()
    begin(page, served)
    provider_driver.sign_in(page, name)
    expect(page.get_by_role("heading", level=1)).to_have_text(heading)
    expect(page.get_by_text(f"{name}@example.com")).to_be_visible()
    assert "acme" not in page.content()
    page.get_by_role("button", name="Use another account").click()
    page.wait_for_url(lambda url: not url.startswith(served.url))
    provider_driver.sign_in(page, "ops")
    page.wait_for_url(re.compile(f"^{served.url}/(overview|device)$"))
