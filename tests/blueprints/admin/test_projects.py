"""Tests for creating, listing and updating projects, on each database."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy import update

from restante.models.accounts import Project
from tests.blueprints.support.administration import administrator, audited
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.usefixtures("database")


def slugs(caller: Caller, query: str = "") -> list[str]:
    return [p["slug"] for p in caller.get(f"admin/projects{query}").json["projects"]]


def test_created_project_is_listed_and_usable(world: World, admin: Caller) -> None:
    created = admin.post("admin/projects", {"slug": "mail"})
    assert created.status_code == 201, created.text
    assert created.json == {
        "project_id": created.json["project_id"],
        "slug": "mail",
        "on_quarantine": "skip",
        "max_hops": 50,
        "keep_payload_seconds": 7 * 86_400,
        "max_attempts": None,
        "backoff": None,
        "created_at": created.json["created_at"],
    }
    assert created.json["project_id"].startswith("prj_")
    assert slugs(admin) == ["mail", "main", "other"]
    assert audited(world, by=admin) == [("project.create", created.json["project_id"], "mail")]
    agent = world.agent("acme", "late", verbs("mail"))
    agent.publish(agent, project="mail")
    assert len(agent.claim()) == 1


def test_retry_defaults_are_stored_and_cleared(admin: Caller) -> None:
    chosen = {"max_attempts": 2, "backoff": {"base_seconds": 0.5, "max_seconds": 60}}
    for changes in (chosen, dict.fromkeys(chosen)):
        updated = admin.call("PATCH", "admin/projects/main", json=changes).json
        assert {name: updated[name] for name in changes} == changes
        assert admin.get("admin/projects").json["projects"][0] == updated


def test_duplicate_slug_returns_422(world: World, admin: Caller) -> None:
    response = admin.post("admin/projects", {"slug": "main"})
    assert pointers(response) == ["/slug"]
    assert "already" in response.json["errors"][0]["detail"]
    assert audited(world, by=admin) == []
    # Slugs are unique per tenant, whatever their case.
    assert admin.post("admin/projects", {"slug": "Main"}).status_code == 422
    world.tenant("rival")
    assert administrator(world, "rival").post("admin/projects", {"slug": "main"}).status_code == 201


@pytest.mark.parametrize("slug", ["", "a b", "é", "a/b", "*", "x" * 65, "a\n", 7, None])
def test_invalid_slug_returns_422(admin: Caller, slug: object) -> None:
    assert pointers(admin.post("admin/projects", {"slug": slug})) == ["/slug"]
    assert slugs(admin) == ["main", "other"]


def test_idempotent_repeat_creates_one_project(world: World, admin: Caller) -> None:
    def make(slug: str = "mail") -> tuple[int, dict[str, object], str | None]:
        response = admin.post("admin/projects", {"slug": slug}, headers={"Idempotency-Key": "k"})
        return response.status_code, response.json, response.headers.get("Idempotency-Replayed")

    first, again = make(), make()
    assert (first[0], again[0]) == (201, 201)
    assert first[1] == again[1]
    assert (first[2], again[2]) == (None, "true")
    assert make("more")[1]["type"] == "/problems/idempotency-key-reused"
    assert slugs(admin) == ["mail", "main", "other"]
    assert len(audited(world, by=admin)) == 1


@pytest.mark.all_databases
def test_concurrent_creates_with_one_slug_create_one_project(world: World, admin: Caller) -> None:
    def make(_: int) -> int:
        client = world.app.test_client()
        one = Caller(client, admin.id, admin.secret, admin.token)
        return one.post("admin/projects", {"slug": "mail"}).status_code

    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(make, range(4))) == [201, 422, 422, 422]
    assert slugs(admin) == ["mail", "main", "other"]


def test_list_is_paginated(world: World, admin: Caller) -> None:
    for number in range(5):
        admin.post("admin/projects", {"slug": f"p{number}"})
    world.tenant("rival", "theirs")
    found, token = [], ""
    while True:
        page = admin.get(f"admin/projects?limit=3{token}").json
        found += [p["slug"] for p in page["projects"]]
        if page["next_page_token"] is None:
            break
        token = f"&page_token={page['next_page_token']}"
    assert found == ["main", "other", "p0", "p1", "p2", "p3", "p4"]
    rival = administrator(world, "rival")
    assert slugs(rival) == ["theirs"]
    mine = admin.get("admin/projects?limit=3").json["next_page_token"]
    for caller, text in ((rival, mine), (admin, mine[:-2] + "AA"), (admin, "x"), (admin, "é")):
        response = caller.get(f"admin/projects?page_token={text}")
        assert (response.status_code, response.json["type"]) == (
            400,
            "/problems/page-token-invalid",
        )


def test_on_quarantine_hold_applies_to_later_events(world: World, admin: Caller) -> None:
    agent = world.agent("acme", "alice", verbs("main"))
    changed = admin.call("PATCH", "admin/projects/main", json={"on_quarantine": "hold"})
    assert changed.status_code == 200
    assert changed.json["on_quarantine"] == "hold"
    for number in (1, 2):
        agent.publish(agent, ordering_key="k", payload={"n": number})
    (first,) = agent.claim()
    agent.post(
        f"A/inbox/{first['event_id']}/reject", {"claim_generation": 1, "reason": "cannot be done"}
    )
    assert agent.claim() == []
    # An unchanged value is not audited.
    again = admin.call("PATCH", "admin/projects/main", json={"on_quarantine": "hold"})
    assert again.json == changed.json
    project_id = changed.json["project_id"]
    assert audited(world, by=admin) == [("project.update", project_id, "main: on_quarantine hold")]
    assert [p["on_quarantine"] for p in admin.get("admin/projects").json["projects"]] == [
        "hold",
        "skip",
    ]


def test_other_tenants_project_looks_like_an_unknown_project(world: World, admin: Caller) -> None:
    world.tenant("rival", "theirs")
    bodies = []
    for slug in ("theirs", "nothing", "%C3%A9", "x" * 200, "main%20", "MAIN"):
        response = admin.call("PATCH", f"admin/projects/{slug}", json={"on_quarantine": "hold"})
        assert response.status_code == 404, slug
        bodies.append({**response.json, "instance": "", "request_id": ""})
    assert all(body == bodies[0] for body in bodies)
    rival = administrator(world, "rival")
    assert rival.get("admin/projects").json["projects"][0]["on_quarantine"] == "skip"


@pytest.mark.parametrize(
    ("body", "pointer"),
    [
        ({}, ""),
        ({"on_quarantine": "drop"}, "/on_quarantine"),
        ({"on_quarantine": None}, "/on_quarantine"),
        *(({"max_hops": value}, "/max_hops") for value in (0, 10**6 + 1, 1.5, True, "5", None)),
        ({"on_quarantine": "hold", "slug": "new"}, "/slug"),
    ],
)
def test_update_with_invalid_fields_returns_422(
    world: World, admin: Caller, body: dict[str, object], pointer: str
) -> None:
    assert pointers(admin.call("PATCH", "admin/projects/main", json=body)) == [pointer]
    assert audited(world, by=admin) == []


def test_reads_and_writes_require_their_scopes(world: World) -> None:
    reader = administrator(world, "acme", "reader", "tenant:agents:read")
    stranger = administrator(world, "acme", "stranger", "tenant:audit:read")
    assert reader.get("admin/projects").status_code == 200
    refused = [
        reader.post("admin/projects", {"slug": "mail"}),
        reader.call("PATCH", "admin/projects/main", json={"on_quarantine": "hold"}),
        stranger.get("admin/projects"),
    ]
    assert [response.status_code for response in refused] == [403, 403, 403]
    assert [response.json["required_scope"] for response in refused] == [
        "tenant:agents:write",
        "tenant:agents:write",
        "tenant:agents:read",
    ]
    assert slugs(reader) == ["main", "other"]


def test_existing_projects_that_differ_only_in_case_keep_working(world: World) -> None:
    rename = update(Project).filter_by(slug="other").values(slug="Main")
    world.state.database.run(lambda s: s.execute(rename))
    admin = world.service("acme", "case", ["tenant:agents:write"])
    admin.call_json("PATCH", "admin/projects/Main", max_attempts=3)
    projects = admin.get("admin/projects").json["projects"]
    assert {each["slug"]: each["max_attempts"] for each in projects} == {"Main": 3, "main": None}
    assert admin.post("admin/projects", {"slug": "third"}).status_code == 201
