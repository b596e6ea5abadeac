"""Test each form that the console's pages have, so that a new form is covered too."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from pprint import pformat

import pytest

from blueprints.console.common.saved_forms import VIEW_ATTRIBUTE
from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.forms import (
    READING_RULES,
    Form,
    fill_in,
    find_forms,
    list_pages_with_forms,
    reopen,
)
from tests.blueprints.support.all_routes import CONSOLE, list_rules
from tests.end_to_end.browser.seeded_server import SeededServer, seeded_world
from tests.support.databases.markers import dump_tables
from tests.support.world import World

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

NOT_ECHOED = {"public_jwk", "token", "secret", "link"}
"""A refused form asks again for a secret."""


@pytest.fixture
def server(tmp_path: Path) -> Iterator[SeededServer]:
    with seeded_world(f"sqlite:///{tmp_path}/db", tmp_path, poison=3, host="localhost") as seeded:
        yield seeded


def iter_forms(server: SeededServer) -> Iterator[tuple[Browser, Form]]:
    """Yield each form on a freshly loaded page. Those that end something come last."""
    for role in (Role.TENANT_ADMIN, Role.PLATFORM_ADMIN):
        browser = signed_in(server.world, server.members[role])
        for form in find_forms(browser, role, server.ids, *list_pages_with_forms(server.ids)):
            if current := reopen(browser, form):
                yield browser, current


def test_repeated_form_changes_nothing_and_leads_to_the_same_page(server: SeededServer) -> None:
    database, repeated, failed = server.world.state.database, set(), {}
    for browser, form in iter_forms(server):
        fields, cookie = form.read() | fill_in(form), browser.cookie(browser.session_cookie)
        first = browser.post(form.action, fields)
        if first.status_code != 303 or form.rule in READING_RULES:
            continue
        # The browser has dropped the first response, with its cookies.
        browser.client.set_cookie(browser.session_cookie, cookie, domain=browser.host)
        before = dump_tables(database)
        second = browser.post(form.action, fields)
        results = [(each.location, each.headers.getlist("Set-Cookie")) for each in (first, second)]
        if dump_tables(database) != before or not is_same_result(*results):
            failed[form.rule] = (second.status_code, *results)
        repeated.add(form.rule)
    assert not failed
    assert len(repeated) >= 49, pformat(repeated)


def is_same_result(first: tuple[str, list[str]], second: tuple[str, list[str]]) -> bool:
    """Compare the targets and the cookies. The cookie with the messages is signed anew."""
    kept = [
        (url, sorted(c.partition("=")[0] if "flash" in c else c for c in cookies))
        for url, cookies in (first, second)
    ]
    return kept[0] == kept[1]


def test_refused_form_keeps_its_text_and_its_buttons(server: SeededServer) -> None:
    refused, failed = set(), {}
    for browser, form in iter_forms(server):
        names = form.list_text_fields()
        typed = {name: "Ty\x07" for name in names if name != "audit_reason"}
        if not names:
            continue
        browser.post(form.action, form.read() | typed)
        if browser.answer.status_code == 303:
            continue
        refused.add(form.rule)
        shown = [new for new in browser.page.all("form", method="post") if form.has_action(new)]
        if not shown:
            failed[form.rule] = f"{browser.answer.status_code} without the form"
            continue
        again = Form(form.page, form.rule, form.action, shown[0])
        lost = [n for n in typed.keys() - NOT_ECHOED if not again.read()[n][0].startswith("Ty")]
        # An invalid filter matches no events, so there are none to cancel.
        buttons = ["Preview"] if form.rule == "/events/cancel" else form.element.buttons()
        if lost or not set(buttons) <= set(again.element.buttons()):
            failed[form.rule] = lost or again.element.buttons()
    assert not failed, pformat(failed)
    assert len(refused) >= 25, sorted(refused)


SHOWING_RULES = {
    "/callbacks/<callback_id>/approve",
    "/callbacks/<callback_id>/resume",
    "/inboxes/<agent_id>/connect",
    "/inboxes/<agent_id>/credentials/secret",
    "/inboxes/<agent_id>/enable",
    "/inboxes/<agent_id>/remove",
    "/members/<member_id>/enable",
    "/members/<member_id>/invitation",
    "/members/<member_id>/recovery",
    "/members/<member_id>/role",
    "/schedules/<schedule_id>/delete",
    "/schedules/<schedule_id>/resume",
    "/services/<service_id>/credentials",
    "/services/<service_id>/enable",
    "/services/<service_id>/remove",
    "/sources/<source_id>/delete",
}
"""The guard compares the values that these forms showed with the current ones."""
PUBLIC_RULES = {
    "/sign-in",
    "/sign-in/<secret>",
    "/sign-in/again/oidc",
    "/sign-in/oidc",
    "/sign-in/passkey/options",
}
"""The first two recognize a repeat by themselves, and the others only begin a sign-in."""
STOPPING_WORDS = re.compile(r"/(suspend|reject|disable|revoke|pause|end|refuse)\b")


def test_every_form_goes_through_the_guard(world: World) -> None:
    """This also covers the forms that appear only in rare states."""
    forms = {
        rule.rule: getattr(world.app.view_functions[rule.endpoint], VIEW_ATTRIBUTE, None)
        for rule, _ in list_rules(world, "POST")
        if rule.endpoint.startswith(CONSOLE)
    }
    assert {rule for rule, form in forms.items() if form is None} == PUBLIC_RULES
    assert {rule for rule, form in forms.items() if form and form.shows} == SHOWING_RULES
    assert not any(map(STOPPING_WORDS.search, SHOWING_RULES))
    # A form cannot have a CSRF token without the key that identifies a repeat.
    templates = Path(world.app.root_path, world.app.template_folder).rglob("*.html")
    (macros,) = (text for path in templates if 'name="csrf"' in (text := path.read_text()))
    assert 'name="form_key"' in macros
