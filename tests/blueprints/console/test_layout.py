"""Test the shared page layout: navigation, themes, stylesheet size and scripts."""

from __future__ import annotations

import hashlib
import json
import re

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.html_checks import (
    STATIC,
    check_markup,
    check_style_size,
    parse_csp,
)
from tests.end_to_end.browser.pages import pages_of
from tests.support.world import Caller, World

PAGES = (
    "/overview",
    "/inboxes",
    "/search?q=x",
    "/events",
    "/assignments",
    "/rooms",
    "/quarantine",
    "/quarantine/events",
    "/jobs",
    "/quarantine/redrive?all=yes",
    "/schedules",
    "/sources",
    "/callbacks",
    "/scopes",
    "/scopes/history",
    "/projects",
    "/projects/main",
    "/services",
    "/audit",
    "/audit/verification",
)
VENDORED = {
    "vendor/htmx-2.0.11.min.js": "d6fdc75f204e6bdefa99b69bf1e6d4ac69b8a364f77929f45c13476b4000f717",
    "vendor/htmx-LICENSE": "d3d2456f76414f2456104660ebd65aff1c04cd7966b942bdabd63f3cdb316a38",
    "vendor/scalar-1.82.1.js": "68fb59b2835e3e9aaec45e7dc863ddb55ae78656365486eb96d73b98096ed7d8",
    "vendor/scalar-LICENSE": "380cd0a6ad700e1f821f2a509f0dd9ff835041cee2d43daf5dedc1adb2bcc620",
    "vendor/uplot-1.6.32.min.css": "df630c6a8d6f8eeaff264b50f73ce5b114f646ffd9a0bb74f049b0a00135fa04",
    "vendor/uplot-1.6.32.min.js": "19c8d4c6ad88929a79f4ae49d6f7161566dfd0ba3d15cc495e974f787eb78f1f",
    "vendor/uplot-LICENSE": "8f989229699b4fe2f1a0432d0e9edc338a8a911e250e2d1b01ecd770a5f5b1bd",
}


@pytest.mark.slow
@pytest.mark.parametrize("path", PAGES)
def test_page_passes_markup_checks(world: World, path: str) -> None:
    browser = signed_in(world)
    browser.get(path)
    check_markup(browser.page)


@pytest.mark.slow
@pytest.mark.parametrize("path", [*PAGES, "/account", "/device"])
def test_stylesheets_stay_within_the_size_limit(world: World, path: str) -> None:
    browser = signed_in(world)
    browser.get(path)
    check_style_size(browser.page)


def test_vendored_files_match_published_hashes(world: World) -> None:
    """The hashes come from the npm package and include its licence."""
    for name, digest in VENDORED.items():
        assert hashlib.sha256((STATIC / name).read_bytes()).hexdigest() == digest, name
    there = {f"vendor/{path.name}" for path in (STATIC / "vendor").iterdir()}
    assert there == {*VENDORED, "vendor/README.md"}
    readme = (STATIC / "vendor/README.md").read_text()
    assert [name for name in VENDORED if f"`{name.removeprefix('vendor/')}`" not in readme] == []


@pytest.mark.slow
def test_every_icon_used_exists_in_the_sprite(world: World) -> None:
    drawn = set(re.findall(r'<symbol id="([a-z]+)"', (STATIC / "img/icons.svg").read_text()))
    browser = signed_in(world)
    for path in PAGES:
        browser.get(path)
        used = {item.attributes["href"].rpartition("#")[2] for item in browser.page.all("use")}
        assert used <= drawn, (path, used - drawn)


def test_nav_links_open_and_mark_the_current_page(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get("/quarantine")
    nav = browser.page.one("nav", **{"aria-label": "Console"})
    current = [a.text for a in nav.all("a") if a.attributes.get("aria-current") == "page"]
    assert current == ["Quarantine"]
    for link in nav.all("a"):
        assert browser.get(link.attributes["href"]).status_code == 200, link.attributes["href"]


def test_theme_choice_is_saved_in_a_cookie(world: World) -> None:
    browser = signed_in(world)
    for wanted in ("dark", "light", "system", "neither"):
        browser.get("/quarantine?code=x")
        response = browser.send("/theme", theme=wanted)
        assert (response.status_code, response.headers["Location"]) == (303, "/quarantine?code=x")
        browser.get("/quarantine")
        chosen = wanted if wanted in ("dark", "light") else None
        assert browser.page.one("html").attributes.get("data-theme") == chosen
    browser.get("/quarantine")
    response = browser.send("/theme", theme="dark", next="//evil.example")
    assert response.headers["Location"] == "/overview"
    cookie = next(c for c in response.headers.getlist("Set-Cookie") if "theme" in c)
    assert {"HttpOnly", "SameSite=Lax", "Path=/"} <= set(cookie.split("; "))


def test_csp_allows_only_same_origin_scripts(world: World) -> None:
    browser = signed_in(world)
    for path in PAGES:
        rules = parse_csp(browser.get(path))
        assert rules["script-src"] == rules["connect-src"] == "'self'"
        assert rules["default-src"] == "'none'"


def test_htmx_config_disables_unsafe_features(world: World) -> None:
    """Eval, script tags, injected styles and the history cache are off."""
    text = (STATIC.parent / "templates/console/layout/base.html").read_text()
    found = re.search(r"name=\"htmx-config\"\s+content='([^']+)'", text)
    assert found
    assert json.loads(found[1]) == {
        "allowEval": False,
        "allowScriptTags": False,
        "includeIndicatorStyles": False,
        "selfRequestsOnly": True,
        "historyCacheSize": 0,
        "disableInheritance": True,
    }


def test_platform_admin_cannot_open_tenant_pages(world: World) -> None:
    browser = signed_in(world, tenant=None, role=Role.PLATFORM_ADMIN)
    for path in PAGES[1:]:
        assert browser.get(path).status_code == 403, path
    assert browser.get("/overview").headers["Location"] == "/platform"


def test_root_redirects_signed_in_user_to_overview(world: World) -> None:
    browser = signed_in(world)
    assert browser.get("/").headers["Location"] == "/overview"
    assert "no-store" in browser.answer.headers["Cache-Control"]
    assert Browser(world).get("/").status_code == 200


def list_more(browser: Browser, path: str) -> list[str]:
    """Open a page, and return the links that its sidebar has under "More"."""
    browser.get(path)
    return [link.text for link in browser.page.one("nav", id="main-nav").one("details").all("a")]


def test_sidebar_shows_a_feature_once_the_tenant_uses_it(world: World, alice: Caller) -> None:
    browser = signed_in(world)
    assert list_more(browser, "/overview") == ["Assignments", "Rooms"]
    assert list_more(browser, "/rooms") == ["Assignments"]
    alice.post("rooms", {"project": "main", "name": "standup", "members": [alice.id]})
    assert list_more(browser, "/overview") == ["Assignments"]


def read_links(browser: Browser, label: str) -> dict[str, str | None]:
    """Return the `aria-current` of each link in a navigation, by the link's URL."""
    links = browser.page.one("nav", **{"aria-label": label}).all("a")
    return {link.attributes["href"]: link.attributes.get("aria-current") for link in links}


@pytest.mark.parametrize(
    ("role", "tabs"),
    [
        (Role.TENANT_ADMIN, ["/settings", "/projects", "/services", "/members", "/audit"]),
        (Role.OPERATOR, ["/projects", "/services", "/audit"]),
    ],
)
def test_one_sidebar_entry_leads_to_the_settings_that_a_role_may_open(
    world: World, role: Role, tabs: list[str]
) -> None:
    browser = signed_in(world, role=role)
    for path in tabs:
        assert browser.get(path).status_code == 200
        assert read_links(browser, "Settings") == dict.fromkeys(tabs) | {path: "page"}
        sidebar = read_links(browser, "Console")
        assert sidebar.keys() & tabs == {tabs[0]}
        current = {url: value for url, value in sidebar.items() if value}
        assert current == {tabs[0]: "page" if path == tabs[0] else "true"}


def test_page_below_a_settings_tab_shows_where_it_belongs(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get("/projects/main")
    assert read_links(browser, "Settings")["/projects"] == "true"
    breadcrumbs = browser.page.one("ol", **{"class": "crumbs"}).all("a")
    assert [link.attributes["href"] for link in breadcrumbs] == ["/settings", "/projects"]
    browser.get("/scopes")
    assert not browser.page.all("nav", **{"aria-label": "Settings"})


def test_connect_tab_has_one_row_of_choices(world: World, alice: Caller) -> None:
    browser, path = signed_in(world), f"/inboxes/{alice.id}"
    browser.get(f"{path}/connect")
    main = browser.page.one("main")
    assert [nav.attributes.get("id") for nav in main.all("nav")] == ["tabs"]
    assert {f"{path}/callbacks", f"{path}/a2a"} <= {a.attributes["href"] for a in main.all("a")}


def test_six_tabs_lead_to_all_pages_of_an_agent(world: World, alice: Caller) -> None:
    browser, path = signed_in(world), f"/inboxes/{alice.id}"

    def list_links(page: str) -> set[str]:
        assert browser.get(page).status_code == 200
        assert len(browser.page.one("nav", id="tabs").all("a")) == 6
        return {a.attributes["href"] for nav in browser.page.all("nav") for a in nav.all("a")}

    reached = {link for tab in list_links(path) if path in tab for link in list_links(tab)}
    pages = {
        page for page in pages_of(world.app, Role.OPERATOR, {"agent_id": alice.id}) if path in page
    }
    assert pages - reached <= {f"{path}/release"}  # A claimed event links to this form.
