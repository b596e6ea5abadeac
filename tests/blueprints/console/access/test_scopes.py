"""Test the list of scopes, the editor and the preview of changes."""

from __future__ import annotations

import pytest

from tests.blueprints.console.support.browser import audit_entries, signed_in
from tests.blueprints.console.support.html import Element
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.console.support.members import PREVIEW, ScopeSetup
from tests.blueprints.support.administration import administrator, step
from tests.support.world import verbs

pytestmark = pytest.mark.quick

GRANTED = {"class": "panel granted"}


def test_list_shows_direct_and_wildcard_grants(setup: ScopeSetup) -> None:
    setup.world.agent(
        "acme", "keeper", ["agent:*:read", "agent:main:claim"], scopes=verbs("main", "read")
    )
    setup.admin.get("/scopes")
    check_markup(setup.admin.page)
    check_style_size(setup.admin.page)
    assert [line.text for line in setup.admin.page.one("ul", **GRANTED).all("p")] == [
        "All projects (*): read",
        "main: claim",
        "main: read, claim, publish",
    ]


@pytest.mark.slow
def test_agents_are_paginated_and_filtered(setup: ScopeSetup) -> None:
    for number in range(20):
        setup.world.agent("acme", f"agent-{number:02}", verbs("other", "read"))
    setup.world.agent("acme", "star", ["agent:*:claim"], scopes=verbs("main", "claim"))

    def names(path: str) -> list[str]:
        setup.admin.get(path)
        return [b.text for rows in setup.admin.page.all("ul", **GRANTED) for b in rows.all("b")]

    first = names("/scopes")
    rest = names(setup.admin.page.one("a", rel="next").attributes["href"])
    assert [*first, *rest] == [*(f"agent-{n:02}" for n in range(20)), "laptop", "star"]
    assert names("/scopes?action=claim") == ["laptop", "star"]
    assert names("/scopes?project=main") == ["laptop", "star"]
    assert names("/scopes?project=other&action=claim") == ["star"]
    assert names("/scopes?name=lap") == ["laptop"]
    assert names("/scopes?name=zed") == []
    assert "No agents match these filters" in setup.admin.page.text
    assert setup.admin.get("/scopes?page=forged").status_code == 404


def test_editor_starts_with_granted_projects_and_reaches_all_others(setup: ScopeSetup) -> None:
    slugs = [f"p{number:02}" for number in range(45)]
    setup.world.tenant("wide", *slugs)
    agent = setup.world.agent("wide", "w", verbs("p44", "read"))
    browser = signed_in(setup.world, tenant="wide", email="w@example.com")
    browser.get(f"/inboxes/{agent.id}/grants")

    def list_projects(element: Element) -> list[str]:
        boxes = element.all("input", name="grant")
        return list(dict.fromkeys(box.attributes["value"].split(":")[1] for box in boxes))

    editor = browser.page.one("div", **{"class": "panel scope-editor"})
    assert list_projects(editor) == ["p44", "*", *slugs[:44]]
    assert list_projects(editor.one("details")) == slugs[39:44]


def test_preview_lists_changes_without_applying_them(setup: ScopeSetup) -> None:
    setup.admin.get(f"/inboxes/{setup.agent.id}/grants")
    check_markup(setup.admin.page)
    check_style_size(setup.admin.page)
    ticked = [
        item.attributes["value"]
        for item in setup.admin.page.all("input", name="grant")
        if "checked" in item.attributes
    ]
    assert ticked == verbs("main", "read", "claim", "publish")
    before = len(audit_entries(setup.world))
    data = {
        "csrf": setup.admin.token(),
        "client": setup.agent.id,
        "previous_grant": ticked,
        "grant": ["agent:main:read", "agent:main:publish", "agent:other:publish"],
    }
    assert setup.admin.post(PREVIEW, data).status_code == 200  # type: ignore[arg-type]  # repeated field
    check_markup(setup.admin.page)
    assert setup.admin.heading == "2 changes, not applied yet"
    assert "agent:main:claim removed" in setup.admin.page.text
    form = setup.admin.page.form("/scopes/apply")
    assert (form["previous_grant"], form["grant"]) == ("agent:main:claim", "agent:other:publish")
    assert len(audit_entries(setup.world)) == before
    assert "agent:main:claim" in setup.held()


def test_scopes_of_a_removed_agent_cannot_be_edited(setup: ScopeSetup) -> None:
    setup.admin.get(f"/inboxes/{setup.agent.id}/grants")
    form = {"csrf": setup.admin.token(), "client": setup.agent.id, "grant": "agent:other:read"}
    step(administrator(setup.world), setup.agent, "remove")
    assert setup.admin.post(PREVIEW, form).status_code == 404
