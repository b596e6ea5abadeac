"""Test the scope matrix, the per-agent form and the preview of changes."""

from __future__ import annotations

import pytest

from restante.permissions.roles import Role
from tests.blueprints.console.support.browser import Browser, audit_entries, signed_in
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.console.support.operators import PREVIEW, ScopeSetup
from tests.blueprints.support.callbacks import call_out_to, decided, registered
from tests.blueprints.support.world import Caller, World, verbs


@pytest.fixture
def desk(world: World) -> ScopeSetup:
    agent = world.agent("acme", "laptop", verbs("main", "read", "claim", "publish"))
    return ScopeSetup(world, agent, signed_in(world, role=Role.TENANT_ADMIN))


def cells(browser: Browser, agent: str) -> list[str]:
    """Return the screen reader text of each cell in an agent's row."""
    links = [
        a for a in browser.page.all("a", **{"class": "cell"}) if a.attributes["data-name"] == agent
    ]
    return [a.all("span", **{"class": "sr-only"})[0].text.partition(": ")[2] for a in links]


def test_matrix_shows_direct_and_wildcard_grants(desk: ScopeSetup) -> None:
    desk.world.agent(
        "acme", "keeper", ["agent:*:read", "agent:main:claim"], scopes=verbs("main", "read")
    )
    desk.admin.get("/scopes")
    check_markup(desk.admin.page)
    check_style_size(desk.admin.page)
    heads = [item.text for item in desk.admin.page.one("thead").all("th")]
    assert heads == ["Agent", "All (*)", "main", "other"]
    assert cells(desk.admin, "laptop") == ["no scopes", "read, claim, publish", "no scopes"]
    assert cells(desk.admin, "keeper") == [
        "read",
        "claim, read inherited from *",
        "read inherited from *",
    ]
    kinds = [
        i.attributes.get("class")
        for i in desk.admin.page.all("a", **{"class": "cell", "data-project": "main"})[0].all("i")
    ]
    assert kinds == ["through", "on", None, None, None, None]


@pytest.mark.slow
def test_agents_are_paginated_and_filtered(desk: ScopeSetup) -> None:
    for number in range(20):
        desk.world.agent("acme", f"agent-{number:02}", verbs("other", "read"))
    desk.world.agent("acme", "star", ["agent:*:claim"], scopes=verbs("main", "claim"))

    def names(path: str) -> list[str]:
        desk.admin.get(path)
        return [item.all("a")[0].text for item in desk.admin.page.all("th", scope="row")]

    first = names("/scopes")
    rest = names(desk.admin.page.one("a", rel="next").attributes["href"])
    assert [*first, *rest] == [*(f"agent-{n:02}" for n in range(20)), "laptop", "star"]
    assert names("/scopes?verb=claim") == ["laptop", "star"]
    assert names("/scopes?project=main") == ["laptop", "star"]
    assert names("/scopes?project=other&verb=claim") == ["star"]
    assert names("/scopes?name=lap") == ["laptop"]
    assert names("/scopes?name=zed") == []
    assert "No agents match these filters" in desk.admin.page.text
    assert desk.admin.get("/scopes?page=forged").status_code == 404


def test_project_columns_are_paginated(desk: ScopeSetup) -> None:
    desk.world.tenant("wide", *(f"p{number:02}" for number in range(20)))
    desk.world.agent("wide", "w", verbs("p00", "read"))
    browser = signed_in(desk.world, tenant="wide", email="w@example.com")
    seen: list[str] = []
    path: str | None = "/scopes"
    while path:
        browser.get(path)
        seen += [item.text for item in browser.page.one("thead").all("th")[2:]]
        more = [a for a in browser.page.all("a") if a.text == "More projects"]
        path = more[0].attributes["href"] if more else None
    assert seen == [f"p{number:02}" for number in range(20)]


def test_preview_shows_impact_and_changes_nothing(desk: ScopeSetup, bob: Caller) -> None:
    for _ in range(3):
        bob.publish(desk.agent)
    (held,) = desk.agent.claim(limit=1, consumer="laptop-a")
    desk.admin.get(f"/scopes/{desk.agent.id}")
    check_markup(desk.admin.page)
    check_style_size(desk.admin.page)
    ticked = [
        item.attributes["value"]
        for item in desk.admin.page.all("input", name="grant")
        if "checked" in item.attributes
    ]
    assert ticked == verbs("main", "read", "claim", "publish")
    before = len(audit_entries(desk.world))
    data = {
        "csrf": desk.admin.token(),
        "agent": desk.agent.id,
        "shown": ["*", "main", "other"],
        "had": ticked,
        "grant": ["agent:main:read", "agent:main:publish", "agent:other:publish"],
    }
    assert desk.admin.post(PREVIEW, data).status_code == 200  # type: ignore[arg-type]  # repeated field
    check_markup(desk.admin.page)
    text = desk.admin.page.text.replace("\N{NO-BREAK SPACE}", " ")
    assert desk.admin.heading == "2 changes, not applied yet"
    for expected in (
        "1 active lease will fail.",
        f"Event #{held['sequence_number']} (laptop-a) is in progress.",
        "2 pending events in main will stay in the inbox.",
        "The agent will be able to read but not claim them.",
        "The agent will no longer be able to claim or acknowledge its events in main.",
        "The agent will be able to publish events to 0 other agents in other.",
    ):
        assert expected in text, expected
    changes = [item.attributes["value"] for item in desk.admin.page.all("input", name="change")]
    assert changes == [
        desk.change("-", "agent:main:claim"),
        desk.change("+", "agent:other:publish"),
    ]
    assert len(audit_entries(desk.world)) == before
    assert "agent:main:claim" in desk.held()


def test_htmx_preview_returns_a_fragment(desk: ScopeSetup) -> None:
    response = desk.sends(PREVIEW, desk.change("-", "agent:main:read"))
    assert response.text.lstrip().startswith("<!doctype html>")
    form = {"csrf": desk.admin.token(), "change": [desk.change("-", "agent:main:read")]}
    part = desk.admin.post(PREVIEW, form, headers={"HX-Request": "true"})  # type: ignore[arg-type]  # repeated field
    assert "<html" not in part.text
    assert "HX-Request" in part.headers["Vary"]
    undo = desk.admin.page.one("button", type="button")
    assert undo.attributes["data-undo"] == desk.change("-", "agent:main:read")
    foreign = desk.admin.post(PREVIEW, {"csrf": "x"}, headers={"HX-Request": "true"})
    assert foreign.status_code == 403


def test_preview_warns_about_affected_callbacks(desk: ScopeSetup) -> None:
    hooked = desk.world.agent("acme", "hooked", verbs("main", "read", "claim", "callback"))
    admin = desk.world.service("acme", "hooks", ["tenant:callbacks:write"])
    call_out_to(desk.world)
    assert decided(admin, registered(hooked), "approve").status_code == 200
    desk.sends(PREVIEW, desk.change("-", "agent:main:callback", hooked.id))
    assert "The agent has 1 active webhook." in desk.admin.page.text
    desk.sends(PREVIEW, desk.change("-", "agent:main:publish"))
    assert "active webhook" not in desk.admin.page.text


def test_template_prefills_the_form_without_saving(desk: ScopeSetup) -> None:
    desk.admin.get(f"/scopes/{desk.agent.id}?project=other&template=keeps")
    ticked = {
        item.attributes["value"]
        for item in desk.admin.page.all("input", name="grant")
        if "checked" in item.attributes
    }
    assert ticked == {
        *verbs("main", "read", "claim", "publish"),
        *verbs("other", "read", "claim", "publish", "memory"),
    }
    assert "agent:other:read" not in desk.held()
    desk.admin.get("/scopes/templates")
    assert "Consumer and publisher" in desk.admin.page.text


def test_form_never_preselects_all_projects(desk: ScopeSetup) -> None:
    wide = desk.world.agent("acme", "wide", [*verbs("main", "read"), *verbs("other", "read")])
    for agent, preset in ((desk.agent, ["main"]), (wide, [])):
        desk.admin.get(f"/scopes/{agent.id}")
        projects = desk.admin.page.one("select", name="project")
        assert "required" in projects.attributes
        chosen = [item.text for item in projects.all("option") if "selected" in item.attributes]
        assert (chosen, projects.all("option")[0].attributes["value"]) == (preset, "")
