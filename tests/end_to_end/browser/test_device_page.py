"""Test device approval and sign-out on a narrow screen without JavaScript."""

from __future__ import annotations

from typing import Any

import pytest
from playwright.sync_api import Page, expect

from tests.end_to_end.browser.accessibility import assert_fits_screen
from tests.support.serving import LiveServer

pytestmark = pytest.mark.timeout(400)


def start_device_login(served: LiveServer) -> dict[str, Any]:
    """Start a device login without an agent ID and return the response."""
    form = {"client_id": "restante-agent"}
    return served.client.post("/oauth/device_authorization", data=form).json


def test_device_can_be_approved_on_phone_without_javascript(served: LiveServer, page: Page) -> None:
    device = start_device_login(served)
    link = served.command.json(
        "member",
        "invite",
        "--tenant",
        "acme",
        "--email",
        "o@example.com",
        "--role",
        "tenant_admin",
    )["url"]
    page.goto(device["verification_uri_complete"])
    expect(page.get_by_role("heading", level=1)).to_have_text("Sign in")
    page.goto(link)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_text(device["user_code"])).to_be_visible()
    expect(page.get_by_role("heading", level=1)).to_have_text("Select an agent")
    assert_fits_screen(page)
    page.get_by_label("Name", exact=True).fill("DOCK")
    page.get_by_label("Name", exact=True).press("Enter")
    page.get_by_role("button", name="dock-tablet").click()
    expect(page.get_by_role("heading", level=1)).to_have_text(
        "Approve this device for dock-tablet?"
    )
    assert_fits_screen(page)
    approve = page.get_by_role("button", name="Approve device")
    approve.click()  # the box is required: the browser stays
    expect(page.get_by_role("heading", level=1)).to_have_text(
        "Approve this device for dock-tablet?"
    )
    page.get_by_label("The device shows exactly this code").check()
    for target in (approve, page.get_by_role("button", name="Deny request")):
        box = target.bounding_box()
        assert box is not None
        assert box["height"] >= 40
    approve.click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("Device approved for dock-tablet")
    assert_fits_screen(page)


def test_back_after_sign_out_shows_no_private_data(served: LiveServer, page: Page) -> None:
    link = served.command.json(
        "member",
        "invite",
        "--tenant",
        "acme",
        "--email",
        "o@example.com",
        "--role",
        "tenant_admin",
    )["url"]
    page.goto(link)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Overview")
    assert_fits_screen(page)
    page.locator(".menu > summary").click()  # the rail, on a small screen
    expect(page.get_by_text("o@example.com")).to_be_visible()
    assert_fits_screen(page)
    page.locator("#account-menu").click()
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("You are signed out")
    page.go_back()
    expect(page.get_by_role("heading", level=1)).to_have_text("Sign in")
    assert "o@example.com" not in page.content()
