"""Test the directory of agents that a caller may publish to, and agents' descriptions."""

from __future__ import annotations

from base64 import urlsafe_b64decode
from typing import Any

import pytest

from restante.inbox.reading import directory
from tests.blueprints.console.support.browser import signed_in
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def admin(world: World) -> Caller:
    scopes = ["tenant:agents:read", "tenant:agents:write", "tenant:grants:write"]
    return world.service("acme", "admin", scopes)


def create(admin: Caller, name: str, *grants: str, **fields: Any) -> str:
    response = admin.post("admin/agents", {"name": name, "grants": grants, **fields})
    assert response.status_code == 201, response.text
    return str(response.json["agent_id"])


def list_pages(caller: Caller, **query: Any) -> list[list[str]]:
    pages = []
    while True:
        response = caller.get("agents", query_string=query)
        assert response.status_code == 200, response.text
        pages.append([agent["name"] for agent in response.json["agents"]])
        if response.json["next_page_token"] is None:
            return pages
        query["page_token"] = response.json["next_page_token"]


def test_directory_lists_only_agents_and_projects_that_the_caller_can_reach(
    world: World, admin: Caller, alice: Caller, ci: Caller
) -> None:
    world.tenant("globex", "main")
    world.agent("globex", "foreign", verbs("main"))
    reviewer = create(admin, "reviewer", "agent:*:claim", description="Hi", capabilities=["a"])
    create(admin, "elsewhere", "agent:other:read")
    create(admin, "only publishes", "agent:main:publish")
    admin.post(f"admin/agents/{create(admin, 'gone', 'agent:main:read')}/remove")
    admin.post(f"admin/agents/{create(admin, 'disabled', 'agent:main:read')}/disable")
    assert list_pages(alice) == [["alice", "disabled", "reviewer"]]
    assert alice.get("agents?capability=a").json["agents"] == [
        {
            "agent_id": reviewer,
            "name": "reviewer",
            "description": "Hi",
            "capabilities": ["a"],
            "projects": ["main"],
            "presence": {"mode": "away", "last_seen_at": None},
        }
    ]
    assert list_pages(alice, capability="A") == [[]]
    found = ci.get("agents?project=other").json["agents"]
    assert [(agent["name"], agent["projects"]) for agent in found] == [
        ("elsewhere", ["other"]),
        ("reviewer", ["main", "other"]),
    ]
    assert [alice.get(f"agents?project={p}").status_code for p in ("other", "none")] == [403, 403]
    assert world.narrowed(alice, verbs("main", "read")).get("agents").status_code == 403


def test_pages_are_bounded_and_reveal_no_hidden_name(
    admin: Caller, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("hidden-1", "hidden-2", "hidden-3", "hidden-4"):
        create(admin, name, "agent:other:read")
    create(admin, "zoe", "agent:main:read")
    monkeypatch.setattr(directory, "BATCH_SIZE", 2)
    assert list_pages(alice, limit=1) == [["alice"], ["bob"], ["zoe"]]
    assert list_pages(alice, limit=3) == [["alice", "bob", "zoe"]]
    monkeypatch.setattr(directory, "PAGE_EXAMINED", 3)
    assert list_pages(alice) == [["alice", "bob"], [], ["zoe"]]
    token = alice.get("agents").json["next_page_token"]
    assert b"hidden" not in urlsafe_b64decode(token + "==")
    assert bob.get(f"agents?page_token={token}").status_code == 400
    assert alice.get(f"agents?page_token={token}&capability=a").status_code == 400
    monkeypatch.setattr(directory, "PAGE_BYTES", 1_000)
    assert list_pages(alice)[0] == ["alice"]


def test_console_shows_the_description_as_text(world: World, admin: Caller) -> None:
    browser = signed_in(world)
    browser.get(f"/inboxes/{create(admin, 'reviewer', description='Reviews <b>code</b>.')}")
    assert "Reviews <b>code</b>." in browser.page.text


def test_description_can_be_changed_and_removed(admin: Caller) -> None:
    path = f"admin/agents/{create(admin, 'reviewer')}"
    assert admin.get(path).json["description"] is None
    for description in ("🙂" * 1000, "Two\nlines", None):
        assert admin.call("PATCH", path, json={"description": description}).status_code == 200
        assert admin.get(path).json["description"] == description
    for invalid in ("x" * 1001, "\x1b[2J", 5):
        response = admin.call("PATCH", path, json={"description": invalid})
        assert [error["pointer"] for error in response.json["errors"]] == ["/description"]
