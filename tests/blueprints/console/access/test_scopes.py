"""Test the scope matrix, the per-agent form and the preview of changes."""

from __future__ import annotations

import pytest

from restante.permissions.roles import Role
from tests.blueprints.console.support.browser import Browser, audit_entries, signed_in
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.console.support.operators import PREVIEW, ScopeSetup
from tests.blueprints.support.world import World, verbs


@pytest.fixture
def setup(world: World) -> ScopeSetup:
    agent = world.agent("acme", "laptop", verbs("main", "read", "claim", "publish"))
    return ScopeSetup(world, agent, signed_in(world, role=Role.TENANT_ADMIN))


def cells(browser: Browser, agent: str) -> list[str]:
    """Return the screen reader text of each cell in an agent's row."""
    links = [
        a for a in browser.page.all("a", **{"class": "cell"}) if a.attributes["data-name"] == agent
    ]
    return [a.all("span", **{"class": "sr-only"})[0].text.partition(": ")[2] for a in links]


def test_matrix_shows_direct_and_wildcard_grants(setup: ScopeSetup) -> None:
    setup.world.agent(
        "acme", "keeper", ["agent:*:read", "agent:main:claim"], scopes=verbs("main", "read")
    )
    setup.admin.get("/scopes")
    check_markup(setup.admin.page)
    check_style_size(setup.admin.page)
    heads = [item.text for item in setup.admin.page.one("thead").all("th")]
    assert heads == ["Agent", "All (*)", "main", "other"]
    assert cells(setup.admin, "laptop") == ["no scopes", "read, claim, publish", "no scopes"]
    assert cells(setup.admin, "keeper") == [
        "read",
        "claim, read inherited from *",
        "read inherited from *",
    ]
    kinds = [
        i.attributes.get("class")
        for i in setup.admin.page.all("a", **{"class": "cell", "data-project": "main"})[0].all("i")
    ]
    assert kinds == ["through", "on", None, None, None, None]


@pytest.mark.slow
def test_agents_are_paginated_and_filtered(setup: ScopeSetup) -> None:
    for number in range(20):
        setup.world.agent("acme", f"agent-{number:02}", verbs("other", "read"))
    setup.world.agent("acme", "star", ["agent:*:claim"], scopes=verbs("main", "claim"))

    def names(path: str) -> list[str]:
        setup.admin.get(path)
        return [item.all("a")[0].text for item in setup.admin.page.all("th", scope="row")]

    first = names("/scopes")
    rest = names(setup.admin.page.one("a", rel="next").attributes["href"])
    assert [*first, *rest] == [*(f"agent-{n:02}" for n in range(20)), "laptop", "star"]
    assert names("/scopes?verb=claim") == ["laptop", "star"]
    assert names("/scopes?project=main") == ["laptop", "star"]
    assert names("/scopes?project=other&verb=claim") == ["star"]
    assert names("/scopes?name=lap") == ["laptop"]
    assert names("/scopes?name=zed") == []
    assert "No agents match these filters" in setup.admin.page.text
    assert setup.admin.get("/scopes?page=forged").status_code == 404


def test_project_columns_are_paginated(setup: ScopeSetup) -> None:
    setup.world.tenant("wide", *(f"p{number:02}" for number in range(20)))
    setup.world.agent("wide", "w", verbs("p00", "read"))
    browser = signed_in(setup.world, tenant="wide", email="w@example.com")
    seen: list[str] = []
    path: str | None = "/scopes"
    while path:
        browser.get(path)
        seen += [item.text for item in browser.page.one("thead").all("th")[2:]]
        more = [a for a in browser.page.all("a") if a.text == "More projects"]
        path = more[0].attributes["href"] if more else None
    assert seen == [f"p{number:02}" for number in range(20)]


def test_preview_lists_changes_without_applying_them(setup: ScopeSetup) -> None:
    setup.admin.get(f"/scopes/{setup.agent.id}")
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
        "agent": setup.agent.id,
        "shown": ["*", "main", "other"],
        "had": ticked,
        "grant": ["agent:main:read", "agent:main:publish", "agent:other:publish"],
    }
    assert setup.admin.post(PREVIEW, data).status_code == 200  # type: ignore[arg-type]  # repeated field
    check_markup(setup.admin.page)
    assert setup.admin.heading == "2 changes, not applied yet"
    assert "agent:main:claim removed" in setup.admin.page.text
    changes = [item.attributes["value"] for item in setup.admin.page.all("input", name="change")]
    assert changes == [
        setup.change("-", "agent:main:claim"),
        setup.change("+", "agent:other:publish"),
    ]
    assert len(audit_entries(setup.world)) == before
    assert "agent:main:claim" in setup.held()


def test_htmx_preview_returns_a_fragment(setup: ScopeSetup) -> None:
    response = setup.sends(PREVIEW, setup.change("-", "agent:main:read"))
    assert response.text.lstrip().startswith("<!doctype html>")
    form = {"csrf": setup.admin.token(), "change": [setup.change("-", "agent:main:read")]}
    headers = {"HX-Request": "true", "HX-Target": "change-list"}
    part = setup.admin.post(PREVIEW, form, headers=headers)  # type: ignore[arg-type]  # repeated field
    assert "<html" not in part.text
    assert "HX-Request" in part.headers["Vary"]
    undo = setup.admin.page.one("button", type="button")
    assert undo.attributes["data-undo"] == setup.change("-", "agent:main:read")
    foreign = setup.admin.post(PREVIEW, {"csrf": "x"}, headers={"HX-Request": "true"})
    assert foreign.status_code == 403


def test_preset_prefills_the_form_without_saving(setup: ScopeSetup) -> None:
    setup.admin.get(f"/scopes/{setup.agent.id}?project=other&preset=webhook_consumer")
    ticked = {
        item.attributes["value"]
        for item in setup.admin.page.all("input", name="grant")
        if "checked" in item.attributes
    }
    assert ticked == {
        *verbs("main", "read", "claim", "publish"),
        *verbs("other", "read", "claim", "publish", "callback"),
    }
    assert "agent:other:read" not in setup.held()


def test_form_never_preselects_all_projects(setup: ScopeSetup) -> None:
    wide = setup.world.agent("acme", "wide", [*verbs("main", "read"), *verbs("other", "read")])
    for agent, preset in ((setup.agent, ["main"]), (wide, [])):
        setup.admin.get(f"/scopes/{agent.id}")
        projects = setup.admin.page.one("select", name="project")
        assert "required" in projects.attributes
        chosen = [item.text for item in projects.all("option") if "selected" in item.attributes]
        assert (chosen, projects.all("option")[0].attributes["value"]) == (preset, "")


def test_preview_of_another_tenants_agent_returns_404(setup: ScopeSetup) -> None:
    setup.world.tenant("rival", "main")
    foreign = setup.world.agent("rival", "spy", verbs("main", "read"))
    assert setup.sends(PREVIEW, setup.change("-", "agent:main:read", foreign.id)).status_code == 404
