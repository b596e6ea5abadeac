"""Test the requests that keep a page up to date."""

from __future__ import annotations

from restante.context import SessionTimeouts
from tests.blueprints.console.support.browser import signed_in
from tests.support.paths import ROOT
from tests.support.world import World

TEMPLATES = ROOT / "templates" / "console"


def test_only_a_forms_error_is_swapped_out_of_band() -> None:
    """A poll updates the whole page. htmx would take a marked region out of a form's response."""
    marked = [path.name for path in TEMPLATES.rglob("*.html") if "hx-swap-oob" in path.read_text()]
    assert marked == ["_form_error.html"]


def test_polling_does_not_extend_the_session(world: World) -> None:
    browser, headers = signed_in(world), {"HX-Trigger": "poll", "HX-Request": "true"}
    world.pass_time(SessionTimeouts().idle.total_seconds() / 2)
    assert browser.get("/quarantine", headers=headers).status_code == 200
    world.pass_time(SessionTimeouts().idle.total_seconds() / 2 + 1)
    response = browser.get("/quarantine", headers=headers)
    assert (response.status_code, response.headers["HX-Redirect"]) == (401, "/sign-in")
