"""Test editing the same settings form in two browser tabs."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, audit_entries, signed_in
from tests.support.world import Caller, World


@pytest.fixture
def first_tab(world: World) -> Browser:
    """The tab that was opened first."""
    return signed_in(world, role=Role.TENANT_ADMIN, email="a@example.com")


@pytest.fixture
def other(world: World) -> Browser:
    return signed_in(world, role=Role.TENANT_ADMIN, email="b@example.com")


def read_saved_values(browser: Browser, path: str) -> dict[str, str]:
    browser.get(path)
    return {
        k: v for k, v in browser.page.form(path).items() if not k.startswith(("was-", "form_key"))
    }


def test_stale_form_keeps_fields_it_did_not_change(first_tab: Browser, other: Browser) -> None:
    for browser in (first_tab, other):
        browser.get("/settings")
    other.send("/settings", redacted_paths="/iban", require_signatures="yes")
    assert first_tab.send("/settings", max_pending="500").status_code == 303
    now = read_saved_values(other, "/settings")
    assert (now["max_pending"], now["redacted_paths"]) == ("500", "/iban")
    assert "checked" in other.page.one("input", name="require_signatures").attributes


def test_conflicting_edit_returns_409_and_saves_nothing(
    world: World, first_tab: Browser, other: Browser
) -> None:
    for browser in (first_tab, other):
        browser.get("/settings")
    other.send("/settings", redacted_paths="/iban\r\n/name", require_signatures="yes")
    before, kept = len(audit_entries(world)), read_saved_values(other, "/settings")
    response = first_tab.send("/settings", redacted_paths="/card", max_pending="500")
    assert response.status_code == 409
    message = first_tab.page.one("p", id="error-redacted_paths").text
    assert "while you were editing. It is now: /iban, /name. Nothing was changed." in message
    assert "checked" in first_tab.page.one("input", name="require_signatures").attributes
    typed = first_tab.page.form("/settings")
    assert (typed["redacted_paths"], typed["max_pending"]) == ("/card", "500")
    assert (len(audit_entries(world)), read_saved_values(other, "/settings")) == (before, kept)
    # After the conflict was shown, a second submit succeeds.
    assert first_tab.send("/settings", require_signatures="yes").status_code == 303
    assert read_saved_values(other, "/settings")["redacted_paths"] == "/card"
    assert "checked" in other.page.one("input", name="require_signatures").attributes


def test_identical_edits_do_not_conflict(first_tab: Browser, other: Browser) -> None:
    for browser in (first_tab, other):
        browser.get("/settings")
    other.send("/settings", require_signatures="yes")
    assert first_tab.send("/settings", require_signatures="yes").status_code == 303
    other.get("/settings")
    assert "checked" in other.page.one("input", name="require_signatures").attributes


def test_rejected_form_keeps_its_original_baseline(first_tab: Browser, other: Browser) -> None:
    first_tab.get("/settings")
    other.get("/settings")
    other.send("/settings", redacted_paths="/iban")
    assert first_tab.send("/settings", max_pending="x").status_code == 422
    assert first_tab.send("/settings", max_pending="500").status_code == 303
    assert read_saved_values(other, "/settings")["redacted_paths"] == "/iban"


@pytest.mark.parametrize("path", ["/settings", "/projects/main"])
def test_form_without_baseline_values_returns_409(
    world: World, first_tab: Browser, path: str
) -> None:
    before = len(audit_entries(world))
    typed = {"csrf": first_tab.token(), "on_quarantine": "hold", "max_pending": "500"}
    for more in ({}, {"was-max_pending": "x" * 2_000, "was-on_quarantine": "\x00"}):
        assert first_tab.post(path, typed | more).status_code == 409
    assert len(audit_entries(world)) == before


def test_concurrent_project_edits_merge_or_conflict(
    world: World, first_tab: Browser, other: Browser
) -> None:
    path = "/projects/main"
    for browser in (first_tab, other):
        browser.get(path)
    other.send(path, keep_payload_seconds="90", keep_payload_seconds_unit="min", max_attempts="4")
    same_week = {"keep_payload_seconds": "168", "keep_payload_seconds_unit": "h"}
    assert first_tab.send(path, on_quarantine="hold", **same_week).status_code == 303
    now = read_saved_values(other, path)
    assert (now["keep_payload_seconds"], now["max_attempts"]) == ("90", "4")
    assert now["on_quarantine"] == "hold"
    before = len(audit_entries(world))
    first_tab.get(path)
    other.get(path)
    other.send(path, keep_payload_seconds="2", keep_payload_seconds_unit="h", on_quarantine="skip")
    changed = {
        "keep_payload_seconds": "3",
        "keep_payload_seconds_unit": "d",
        "on_quarantine": "hold",
    }
    response = first_tab.send(path, max_attempts="", **changed)
    assert response.status_code == 409
    assert "It is now: 2 h" in first_tab.page.one("p", id="error-keep_payload_seconds").text
    assert not first_tab.page.all("p", id="error-on_quarantine")
    typed = first_tab.page.form(path)
    assert (typed["keep_payload_seconds"], typed["max_attempts"]) == ("3", "")
    assert typed["on_quarantine"] == "skip"  # This tab did not change the field.
    assert len(audit_entries(world)) == before + 1


def test_stale_scope_form_keeps_newer_grants(
    alice: Caller, first_tab: Browser, other: Browser
) -> None:
    path = f"/inboxes/{alice.id}/grants"
    first_tab.get(path)
    shown = [e.attributes["value"] for e in first_tab.page.all("input", name="previous_grant")]
    assert "agent:main:claim" in shown
    form = {
        "csrf": first_tab.token(),
        "client": alice.id,
        "previous_grant": [item for item in shown if item != "agent:main:claim"],
        "grant": [item for item in shown if item != "agent:main:claim"] + ["agent:other:read"],
    }
    # Another admin granted claim after the form loaded. The form must not withdraw it.
    first_tab.ask("POST", "/scopes/preview", data=form)
    assert first_tab.heading == "1 change, not applied yet"
    assert "agent:other:read added" in first_tab.page.text
