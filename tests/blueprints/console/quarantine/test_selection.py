"""Test that a selection of quarantined events is explicit and survives page changes."""

from __future__ import annotations

from urllib.parse import parse_qs, urlsplit

import pytest

from restante.context import SessionTimeouts
from restante.models.members import Member
from tests.blueprints.console.support.browser import (
    Browser,
    add_colleague,
    make_member,
    signed_in,
)
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World

REDRIVE, DISCARD = (f"/quarantine/{what}" for what in ("redrive", "discard"))
ACTIONS = [REDRIVE, DISCARD]


@pytest.fixture
def operator(world: World) -> Member:
    return make_member(world)


@pytest.fixture
def ids(alice: Caller, bob: Caller) -> list[str]:
    """Quarantine three events with different causes and return their IDs."""
    return [str(item) for item in quarantine_events(alice, bob, "x", "y", "z")]


@pytest.fixture
def browser(world: World, operator: Member, ids: list[str]) -> Browser:
    return signed_in(world, operator)


def sign_in_again(browser: Browser, operator: Member) -> None:
    """Follow the redirect to the sign-in page, sign in, and return to the original page."""
    assert browser.answer.headers["Location"].startswith("/sign-in")
    browser.follow()
    browser.signs_in(operator)
    browser.follow()


def selected_ids(browser: Browser, action: str) -> list[str]:
    """Return the IDs of the events that the form selects."""
    form = next(item for item in browser.page.all("form", action=action))
    return [item.attributes["value"] for item in form.all("input", name="event")]


@pytest.mark.slow
@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.parametrize("query", ["?draft=x", f"?draft={'0' * 32}", "?counted=2031-05-01"])
def test_url_without_selection_returns_422(browser: Browser, action: str, query: str) -> None:
    assert browser.get(f"{action}{query}").status_code == 422
    assert browser.heading == "No events selected"
    assert browser.page.all("form", action=action) == []
    browser.get(f"{action}?all=yes")
    assert browser.heading.endswith(" 3 events")


@pytest.mark.parametrize("action", ACTIONS)
def test_form_without_selection_returns_422(browser: Browser, action: str) -> None:
    add_colleague(browser.world)
    form = {
        "csrf": browser.token(),
        "audit_reason": "w",
        "total": "3",
        "matched": "3",
        "typed": "3",
    }
    for more in ({}, {"audit_reason": ""}, {"to": "discard"}):
        assert browser.post(action, {**form, **more}).status_code == 422
        assert browser.heading == "No events selected"


@pytest.mark.parametrize(
    ("action", "typed"), [(REDRIVE, {"audit_reason": ""}), (DISCARD, {"typed": "7"})]
)
def test_rejected_form_keeps_the_selection(
    browser: Browser, ids: list[str], action: str, typed: dict[str, str]
) -> None:
    add_colleague(browser.world)
    browser.get(f"{action}?event={ids[0]}")
    browser.send(action, **{"audit_reason": "kept", **typed})
    location = browser.answer.headers["Location"]
    for _ in range(2):  # The first load and a reload.
        assert browser.get(location).status_code == 200
        assert selected_ids(browser, action) == ids[:1]
        assert "Nothing was changed" in browser.page.one("div", role="alert").text
    assert browser.page.form(action)["audit_reason"] == typed.get("audit_reason", "kept")
    response = browser.send("/theme", theme="dark")
    assert response.headers["Location"] == location


def test_recount_stays_within_the_same_cause(browser: Browser, world: World) -> None:
    browser.get("/quarantine")
    path = next(
        a.attributes["href"] for a in browser.page.all("a") if REDRIVE in a.attributes["href"]
    )
    browser.get(path)
    browser.send(REDRIVE, audit_reason="late", total="9")
    browser.follow()
    assert browser.heading == "Redrive 1 event"
    assert browser.page.form(REDRIVE)["audit_reason"] == "late"


@pytest.mark.slow
@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.parametrize("picked", [1, 3])
def test_selection_and_input_survive_session_timeout(
    browser: Browser, world: World, operator: Member, ids: list[str], action: str, picked: int
) -> None:
    browser.get(action, query_string={"event": ids[:picked]})
    sent = {**browser.page.form(action), "audit_reason": "as agreed", "typed": str(picked)}
    world.pass_time(SessionTimeouts().idle.total_seconds() + 1)
    browser.post(action, {**sent, "event": ids[:picked]})  # type: ignore[dict-item]  # repeated field
    wanted = parse_qs(urlsplit(browser.answer.headers["Location"]).query)["next"][0]
    sign_in_again(browser, operator)
    assert browser.answer.status_code == 200
    assert selected_ids(browser, action) == ids[:picked]
    form = browser.page.form(action)
    assert form["audit_reason"] == "as agreed"
    other = signed_in(world, email="b@example.com")
    assert other.get(wanted).status_code == 422, "another operator's"


def test_long_url_survives_session_timeout(
    browser: Browser, world: World, operator: Member, ids: list[str], alice: Caller, bob: Caller
) -> None:
    given = {"event": [*ids, *quarantine_events(alice, bob, "u", "v")]}
    world.pass_time(SessionTimeouts().idle.total_seconds() + 1)
    browser.get(REDRIVE, query_string=given)
    sign_in_again(browser, operator)
    assert selected_ids(browser, REDRIVE) == given["event"]


@pytest.mark.parametrize(
    "wrong",
    [
        "inbx=alice",
        "recipient=",
        "all=yes&recipient=",
        "recipient=alice&recipient=bob",
        "recipient=alice&quarantine_reason=x",
        "recipient=alice&all=no",
        "all=x",
    ],
)
@pytest.mark.parametrize("action", ACTIONS)
def test_unknown_or_conflicting_parameters_return_422(
    browser: Browser, action: str, wrong: str
) -> None:
    assert browser.get(f"{action}?{wrong}").status_code == 422
    assert browser.heading == "Invalid request"
    assert "Nothing was changed" in browser.page.text


@pytest.mark.parametrize("action", ACTIONS)
def test_until_parameter_narrows_the_selection(
    browser: Browser, ids: list[str], action: str
) -> None:
    browser.get(f"{action}?until=2020-01-01")
    assert browser.heading == "No matching events in quarantine"
    browser.get(f"{action}?until=2035-01-01")
    assert browser.heading.endswith(" 3 events")
    assert browser.page.form(action)["until"] == "2035-01-01"
    assert browser.get(f"{action}?event={ids[0]}&until=2020-01-01").status_code == 422
