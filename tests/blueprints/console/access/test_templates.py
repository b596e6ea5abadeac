"""Test creating, applying and removing scope templates."""

from __future__ import annotations

import pytest

from restante.permissions.roles import Role
from tests.blueprints.console.support.browser import Browser, audit_entries, signed_in
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.console.support.operators import ScopeSetup
from tests.blueprints.support.world import World, unknown_id, verbs

NEW = "/scopes/templates/new"


@pytest.fixture
def setup(world: World) -> ScopeSetup:
    agent = world.agent("acme", "laptop", verbs("main", "read", "claim"))
    return ScopeSetup(world, agent, signed_in(world, role=Role.TENANT_ADMIN))


def create_template(browser: Browser, name: str, **rules: str) -> str:
    """Create a template and return its path. `rules` maps patterns to space-separated verbs."""
    form: dict[str, object] = {"csrf": browser.token(), "name": name}
    for row, (pattern, of) in enumerate(rules.items()):
        form |= {f"pattern-{row}": pattern, f"verb-{row}": of.split()}
    browser.post(NEW, form)  # type: ignore[arg-type]  # repeated field
    assert browser.answer.status_code == 303, browser.answer.text
    return str(browser.answer.headers["Location"])


def changes(browser: Browser) -> list[str]:
    """Return the changes that are selected in the preview."""
    found = browser.page.all("input", name="change")
    return sorted(item.attributes["value"] for item in found if "checked" in item.attributes)


def test_template_is_created_previewed_applied_and_removed(setup: ScopeSetup) -> None:
    admin, agent = setup.admin, setup.agent
    admin.get("/scopes/templates")
    assert "No custom templates yet" in admin.page.text
    path = create_template(admin, "Writer", main="read", other="read publish")
    entry = audit_entries(setup.world)[-1]
    assert (entry.action, entry.target) == ("scope_template.create", path.rpartition("/")[2])
    assert entry.reason == "Writer: main: read; other: read, publish"
    admin.get("/scopes/templates")
    assert "Writer" in admin.page.text
    check_markup(admin.page)
    check_style_size(admin.page)
    admin.get(path)
    check_markup(admin.page)
    check_style_size(admin.page)
    admin.send(f"{path}/apply", agents="laptop\n")
    assert admin.answer.status_code == 200
    assert changes(admin) == [
        f"+{agent.id}.agent:other:publish",
        f"+{agent.id}.agent:other:read",
        f"-{agent.id}.agent:main:claim",
    ]
    assert (
        "The agent will no longer be able to claim or acknowledge its events in main."
        in admin.page.text
    )
    assert setup.held() == ["agent:main:claim", "agent:main:read"]
    form = {**admin.page.form("/scopes/apply"), "change": changes(admin)}
    assert form["why"] == "Apply template Writer"
    admin.post("/scopes/apply", form)  # type: ignore[arg-type]  # repeated field
    assert admin.answer.headers["Location"] == "/scopes?applied=3"
    assert setup.held() == ["agent:main:read", "agent:other:publish", "agent:other:read"]
    admin.get(path)
    admin.send(f"{path}/remove")
    assert admin.answer.headers["Location"] == "/scopes/templates"
    assert audit_entries(setup.world)[-1].action == "scope_template.remove"
    assert len(setup.held()) == 3
    assert admin.get(path).status_code == 404


def test_template_copied_from_agent_replaces_other_grants(setup: ScopeSetup) -> None:
    other = setup.world.agent("acme", "desktop", verbs("other", "read"))
    admin = setup.admin
    admin.get(f"/scopes/{setup.agent.id}")
    (link,) = [a for a in admin.page.all("a") if a.text == "Save as template…"]
    admin.get(link.attributes["href"])
    check_markup(admin.page)
    check_style_size(admin.page)
    assert admin.page.one("input", name="pattern-0").attributes["value"] == "main"
    ticked = [
        item.attributes["value"]
        for item in admin.page.all("input", name="verb-0")
        if "checked" in item.attributes
    ]
    assert ticked == ["read", "claim"]
    path = create_template(admin, "Laptops", main=" ".join(ticked))
    admin.get(f"{path}?agents={other.id}")
    admin.send(f"{path}/apply", alone="yes")
    assert changes(admin) == [
        f"+{other.id}.agent:main:claim",
        f"+{other.id}.agent:main:read",
        f"-{other.id}.agent:other:read",
    ]


def test_removed_agent_cannot_be_copied_to_a_template(setup: ScopeSetup) -> None:
    admin, agent = setup.admin, setup.agent
    assert admin.get(f"{NEW}?agent={agent.id}").status_code == 200
    admin.get(f"/inboxes/{agent.id}/remove")
    admin.send(f"/inboxes/{agent.id}/remove", why="gone", typed="laptop")
    assert admin.get(f"{NEW}?agent={agent.id}").status_code == 404


def test_invalid_template_returns_422_and_is_not_saved(setup: ScopeSetup) -> None:
    admin = setup.admin
    create_template(admin, "Writer", main="read")
    admin.get(NEW)
    admin.send(NEW, step="more", name="x", **{"pattern-3": "docs"})
    rows = [item for item in admin.page.all("input", list="slugs") if item.attributes["value"]]
    assert [item.attributes["name"] for item in rows] == ["pattern-0"]
    for typed, expected in (
        ({"name": "Writer", "pattern-0": "main"}, "already exists"),
        ({"name": "", "pattern-0": "main"}, "1 to 190 printable characters"),
        ({"name": "x"}, "must have 1 to 50 projects or patterns"),
        ({"name": "x", "pattern-0": "a b"}, "is not a valid project pattern"),
        ({"name": "x", "pattern-0": "main", "pattern-1": "main"}, "is listed more than once"),
    ):
        admin.get(NEW)
        admin.send(NEW, **typed)
        assert admin.answer.status_code == 422
        assert expected in admin.page.one("div", role="alert").text
    admin.get(NEW)
    admin.send(NEW, **{"name": "x", "pattern-0": "main", "verb-0": "fly"})
    assert admin.answer.status_code == 422
    assert "must be one of read, claim" in admin.page.one("div", role="alert").text
    path = create_template(admin, "Other", other="read")
    for agents in ("", "nobody", "\n".join(f"a{n}" for n in range(21))):
        admin.get(path)
        admin.send(f"{path}/apply", agents=agents)
        assert admin.answer.status_code == 422
    assert (
        len([item for item in audit_entries(setup.world) if item.action == "scope_template.create"])
        == 2
    )


def test_wu_039_templates_are_per_tenant_and_admin_only(setup: ScopeSetup) -> None:
    world, path = setup.world, create_template(setup.admin, "Writer", main="read")
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    rival.get("/scopes/templates")
    assert "Writer" not in rival.page.text
    form = {"csrf": rival.token(), "agents": setup.agent.id}
    absent = f"/scopes/templates/{unknown_id('tpl')}"
    for item in (path, absent, "/scopes/templates/x"):
        assert rival.get(item).status_code == 404
        for step in ("apply", "remove"):
            assert rival.post(f"{item}/{step}", form).status_code == 404
    mine = create_template(rival, "Writer", main="read")  # Names are unique per tenant.
    actual = set()
    for agent in (setup.agent.id, unknown_id("agt")):
        rival.post(f"{mine}/apply", {**form, "agents": agent})
        assert rival.answer.status_code == 422
        actual.add(rival.page.one("div", role="alert").text.replace(agent, ""))
    assert len(actual) == 1
    operator = signed_in(world, email="o@example.com")
    assert operator.get(path).status_code == 200
    assert operator.page.one("main").all("form") == []
    form = {"csrf": operator.token(), "name": "mine", "pattern-0": "main"}
    assert operator.get(NEW).status_code == 403
    for sent in (NEW, f"{path}/apply", f"{path}/remove"):
        assert operator.post(sent, form).status_code == 403
    assert len(audit_entries(world)) > 0
    assert operator.get(path).status_code == 200
