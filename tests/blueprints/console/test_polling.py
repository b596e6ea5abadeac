"""Test the requests that keep a page up to date, and the regions that they replace."""

from __future__ import annotations

import re

import pytest

from restante.context import SessionTimeouts
from restante.ids import Prefix, encode_id
from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, make_member, signed_in
from tests.blueprints.console.support.html import Element
from tests.support.paths import ROOT
from tests.support.world import Caller, World

TEMPLATES = ROOT / "templates" / "console"
FIXED_BY_URL = {
    "not keeps_content and (payload is none or quarantined)",
    "not keeps_result",
    "not keeps_content and (progress is none or quarantined)",
    "not keeps_content and (trace is none or quarantined)",
    "group",
    "cell in cells",
    "cell.project == project",
}
"""Template conditions that cannot change while the page's URL still returns 200."""
_STEPS = re.compile(
    r"\{%-? *(if|for|macro|elif|else|endif|endfor|endmacro)\b ?(.*?) *-?%\}|hx-swap-oob=", re.DOTALL
)


def find_live_conditions(text: str) -> list[str]:
    """Return the conditions around a template's live fragments, except those fixed by the URL."""
    inside: list[str] = []
    found = []
    for step in _STEPS.finditer(text):
        match step[1]:
            case None:
                found += [item for item in inside if item not in FIXED_BY_URL]
            case "if" | "for" | "macro":
                inside.append(step[2])
            case "elif" | "else":
                inside[-1] = f"not {inside[-1]}"
            case _:
                inside.pop()
    return found


def test_live_fragments_are_rendered_unconditionally() -> None:
    """If a response omitted a fragment, the browser would keep showing stale content as live."""
    found = {path: find_live_conditions(path.read_text()) for path in TEMPLATES.rglob("*.html")}
    assert {name: under for name, under in found.items() if under} == {}


def live_fragments(browser: Browser) -> dict[str, Element]:
    return {
        item.attributes["id"]: item for item in browser.page if "hx-swap-oob" in item.attributes
    }


@pytest.mark.parametrize("tab", ["", "/in-flight"])
def test_empty_and_full_inbox_have_the_same_live_fragments(
    world: World, alice: Caller, bob: Caller, tab: str
) -> None:
    browser = signed_in(world)
    browser.get(f"/inboxes/{bob.id}{tab}")
    empty = live_fragments(browser)
    alice.publish(bob)
    (event,) = bob.claim(limit=1)
    browser.get(f"/inboxes/{bob.id}{tab}")
    full = live_fragments(browser)
    assert empty.keys() == full.keys()
    part = "leases" if tab else "events"
    assert event["event_id"] in str(full[part])
    assert event["event_id"] not in str(empty[part])
    if not tab:
        assert empty["states"].text != full["states"].text
    assert empty["tabs"].text != full["tabs"].text


@pytest.mark.parametrize("whose", ["agent", "service", "member"])
def test_disabling_updates_the_same_live_fragments(
    world: World, alice: Caller, ci: Caller, whose: str
) -> None:
    member = make_member(world, email="new@example.com")
    path = {
        "agent": f"/inboxes/{alice.id}",
        "service": f"/services/{ci.id}",
        "member": f"/members/{encode_id(Prefix.MEMBER, member.id)}",
    }[whose]
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get(path)
    before = live_fragments(browser)
    assert browser.send(f"{path}/disable").status_code == 303
    browser.get(path)
    after = live_fragments(browser)
    assert before.keys() == after.keys()
    changed = {name for name, part in before.items() if part.text != after[name].text}
    assert {"summary", "actions"} <= changed
    assert ("notices" in changed) == (whose != "agent")  # An agent's badge is in its summary.
    assert "disabled" in after["summary"].text.lower() + after["notices"].text


def test_polling_does_not_extend_the_session(world: World) -> None:
    browser, headers = signed_in(world), {"HX-Trigger": "poll", "HX-Request": "true"}
    world.pass_time(SessionTimeouts().idle.total_seconds() / 2)
    assert browser.get("/quarantine", headers=headers).status_code == 200
    world.pass_time(SessionTimeouts().idle.total_seconds() / 2 + 1)
    response = browser.get("/quarantine", headers=headers)
    assert (response.status_code, response.headers["HX-Redirect"]) == (401, "/sign-in")
