"""Test passkeys in Chromium, with its virtual authenticator."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from restante.members.links import create_link
from restante.models.members import LinkPurpose, Role
from tests.blueprints.console.support.browser import make_member
from tests.end_to_end.browser.accessibility import check_page
from tests.end_to_end.browser.navigation import open_tab, press
from tests.end_to_end.browser.passkeys import VirtualAuthenticator, age_sessions
from tests.end_to_end.browser.seeded_server import TENANT, SeededServer, seeded_server
from tests.support.databases.per_worker import create_empty
from tests.support.programs.axe_core import script
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.world import verbs

pytestmark = pytest.mark.timeout(400)


@pytest.fixture(scope="module")
def server(worker_folder: Path, worker_name: str) -> Iterator[SeededServer]:
    url = create_empty("sqlite", f"restante_{worker_name}_passkeys", worker_folder)
    with seeded_server(url, worker_folder, full=False, host="localhost") as seeded:
        yield seeded


@pytest.fixture
def page(browser: Browser, server: SeededServer) -> Iterator[Page]:
    with browser.new_context(base_url=server.url) as context:
        context.add_init_script(skip_if_unavailable(script))
        yield open_tab(context)


def test_enrol_sign_in_confirm_and_resume(page: Page, server: SeededServer) -> None:
    authenticator, database = VirtualAuthenticator(page), server.world.state.database
    admin = server.members[Role.TENANT_ADMIN]
    page.goto(f"/sign-in/{server.run(lambda s: create_link(s, admin, LinkPurpose.SIGN_IN))}")
    press(page, "Sign in")
    check_page(page, "Create a passkey")
    page.get_by_label("Passkey name").fill("Work laptop")
    press(page, "Create passkey")
    page.wait_for_url("/overview")

    page.goto("/account/passkeys/new")
    press(page, "Create passkey")
    page.get_by_text("This device already has a passkey").wait_for()
    page.get_by_role("link", name="Cancel").click()
    check_page(page, "Your account")
    expect(page.get_by_text("Work laptop")).to_be_visible()
    press(page, "Sign out")

    page.goto("/members/invite")
    authenticator.set_user_verified(verified=False)
    press(page, "Sign in with a passkey")
    page.get_by_text("cancelled or timed out").wait_for()
    check_page(page, "Sign in")
    authenticator.set_user_verified(verified=True)
    press(page, "Sign in with a passkey")

    page.get_by_label("Email").fill("support@example.com")
    age_sessions(database, timedelta(minutes=11))
    page.get_by_label("Email").press("Enter")
    check_page(page, "Confirm your identity")
    expect(page.locator("#action")).to_contain_text("support@example.com")
    press(page, "Confirm with passkey")
    page.get_by_role("heading", name="Invitation for support@example.com").wait_for()
    page.reload()
    expect(page.get_by_text("no longer shown")).to_be_visible()

    page.goto("/members/invite")
    page.get_by_label("Email").fill("billing@example.com")
    age_sessions(database, timedelta(hours=1))
    page.get_by_label("Email").press("Enter")
    press(page, "Sign in with a passkey")
    check_page(page, "Review and submit")
    press(page, "Invite member")
    page.get_by_role("heading", name="Invitation for billing@example.com").wait_for()


def test_passkey_applies_the_previewed_scope_change_once(page: Page, server: SeededServer) -> None:
    VirtualAuthenticator(page)
    admin = make_member(server.world, TENANT, Role.TENANT_ADMIN, "scopes@example.com")
    agent = server.world.agent(TENANT, "invoices", verbs("billing", "read"))
    page.goto(f"/sign-in/{server.run(lambda s: create_link(s, admin, LinkPurpose.SIGN_IN))}")
    press(page, "Sign in")
    press(page, "Create passkey")
    page.wait_for_url("/overview")

    page.goto(f"/inboxes/{agent.id}/grants")
    age_sessions(server.world.state.database, timedelta(minutes=11))
    page.locator("[name=grant][value='agent:billing:claim']").check()
    press(page, "Preview changes")
    page.get_by_label("Reason").fill("It handles invoices now.")
    press(page, "Apply changes")
    check_page(page, "Confirm your identity")
    expect(page.locator("#action dd")).to_have_text(
        ["Change scopes", "invoices", "agent:billing:claim", "It handles invoices now."]
    )
    press(page, "Confirm with passkey")
    expect(page.get_by_text("Changes applied.")).to_be_visible()
    expect(page.locator("[name=grant][value='agent:billing:claim']")).to_be_checked()
    page.go_back()
    check_page(page, "Form already submitted or expired")


def test_recovery_link_replaces_a_lost_passkey(
    browser: Browser, page: Page, server: SeededServer
) -> None:
    VirtualAuthenticator(page)
    with server.context(browser) as admin_context:
        admin_context.add_init_script(skip_if_unavailable(script))
        admin_page = admin_context.new_page()
        admin_page.goto(f"/members/{server.members[Role.OPERATOR].public_id}")
        press(admin_page, "Create recovery link")
        check_page(admin_page, "Recovery link for operator@example.com")
        page.goto(admin_page.locator("#link").inner_text())
        press(page, "Recover account")
        press(page, "Create passkey")
        page.wait_for_url("/overview")
        admin_page.goto(f"/members/{server.members[Role.OPERATOR].public_id}")
        expect(admin_page.locator("#passkeys")).to_contain_text("Never used")
        check_page(admin_page, "operator@example.com")


def test_browser_without_webauthn_is_told_so(page: Page) -> None:
    page.add_init_script("delete window.PublicKeyCredential")
    page.goto("/sign-in")
    expect(page.get_by_role("alert")).to_contain_text("does not support passkeys")
    expect(page.get_by_role("button", name="Sign in with a passkey")).to_be_disabled()
