"""Tests for managing services and preventing privilege escalation, on each database."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import pytest

from tests.blueprints.support.administration import ALL, administrator, audited
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World, unknown_id, verbs

pytestmark = pytest.mark.usefixtures("database")

PUBLISH = "tenant:events:publish"


@pytest.fixture
def admin(world: World) -> Caller:
    return administrator(world, "acme", "admin", *ALL, PUBLISH)


def create(caller: Caller, name: str = "ci", *scopes: str, **given: Any) -> Any:
    return caller.post("admin/services", {"name": name, "scopes": scopes or [PUBLISH]}, **given)


def signed_in(world: World, created: dict[str, str], *scopes: str) -> Caller:
    """Return a caller with a token for a newly created service."""
    one = Caller(world.client, created["service_id"], created["client_secret"])
    return world.narrowed(one, list(scopes))


def token_status(world: World, created: dict[str, str]) -> int:
    service = Caller(world.client, created["client_id"], created["client_secret"])
    return service.request_token().status_code


def names(caller: Caller, query: str = "") -> list[str]:
    return [s["name"] for s in caller.get(f"admin/services{query}").json["services"]]


def test_created_service_can_use_its_scopes(world: World, admin: Caller) -> None:
    created = create(admin)
    assert created.status_code == 201, created.text
    assert created.json.keys() == {"service_id", "client_id", "client_secret"}
    assert created.json["service_id"] == created.json["client_id"]
    assert created.headers["Cache-Control"] == "no-store"
    alice = world.agent("acme", "alice", verbs("main"))
    signed_in(world, created.json, PUBLISH).publish(alice)
    service_id = created.json["service_id"]
    one = admin.get(f"admin/services/{service_id}")
    assert one.json == {
        "service_id": service_id,
        "name": "ci",
        "status": "active",
        "created_at": one.json["created_at"],
        "scopes": [PUBLISH],
    }
    assert names(admin) == ["admin", "ci"]
    assert audited(world, by=admin) == [
        ("service.create", service_id, "ci"),
        ("grant.assign", service_id, PUBLISH),
    ]
    for response in (one, admin.get("admin/services"), admin.get("admin/audit?limit=1000")):
        assert created.json["client_secret"] not in response.text


def test_duplicate_name_returns_422(world: World, admin: Caller) -> None:
    assert create(admin).status_code == 201
    response = create(admin)
    assert pointers(response) == ["/name"]
    assert "already" in response.json["errors"][0]["detail"]
    assert names(admin) == ["admin", "ci"]


@pytest.mark.all_databases
def test_concurrent_creates_with_one_name_create_one_service(world: World, admin: Caller) -> None:
    def make(_: int) -> int:
        return create(replace(admin, client=world.app.test_client())).status_code

    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(make, range(4))) == [201, 422, 422, 422]
    assert names(admin) == ["admin", "ci"]


@pytest.mark.parametrize(
    ("body", "pointer"),
    [
        ({"scopes": [PUBLISH]}, "/name"),
        ({"name": "", "scopes": [PUBLISH]}, "/name"),
        ({"name": " ci", "scopes": [PUBLISH]}, "/name"),
        ({"name": "svc_" + "0" * 32, "scopes": [PUBLISH]}, "/name"),
        ({"name": "ci"}, "/scopes"),
        ({"name": "ci", "scopes": []}, "/scopes"),
        ({"name": "ci", "scopes": PUBLISH}, "/scopes"),
        ({"name": "ci", "scopes": [PUBLISH, "nonsense"]}, "/scopes/1"),
        ({"name": "ci", "scopes": ["agent:nothing:publish"]}, "/scopes/0"),
        ({"name": "ci", "scopes": ["agent:*:publish"]}, "/scopes/0"),
        ({"name": "ci", "scopes": [PUBLISH], "secret": "mine"}, "/secret"),
    ],
)
def test_invalid_request_creates_nothing(
    world: World, admin: Caller, body: dict[str, Any], pointer: str
) -> None:
    assert pointers(admin.post("admin/services", body)) == [pointer]
    assert names(admin) == ["admin"]
    assert audited(world, by=admin) == []


def test_create_rejects_an_idempotency_key(admin: Caller) -> None:
    assert pointers(create(admin, headers={"Idempotency-Key": "k"})) == ["Idempotency-Key"]
    assert names(admin) == ["admin"]


@pytest.mark.parametrize(
    ("held", "given", "missing"),
    [
        (["tenant:agents:write"], PUBLISH, "tenant:grants:write"),
        (["tenant:agents:write", PUBLISH], PUBLISH, "tenant:grants:write"),
        (["tenant:grants:write", PUBLISH], PUBLISH, "tenant:agents:write"),
        (["tenant:agents:write", "tenant:grants:write"], PUBLISH, PUBLISH),
        (["tenant:agents:write", "tenant:grants:write"], "tenant:audit:read", "tenant:audit:read"),
        (
            ["tenant:agents:write", "tenant:grants:write", "agent:main:publish"],
            "agent:other:publish",
            "agent:other:publish",
        ),
        (
            ["tenant:agents:write", "tenant:grants:write", "agent:main:publish"],
            "agent:main:read",
            "agent:main:read",
        ),
        (
            ["tenant:agents:write", "tenant:grants:write", "agent:main:publish"],
            PUBLISH,
            PUBLISH,
        ),
    ],
)
def test_caller_cannot_grant_scopes_it_lacks(
    world: World, held: list[str], given: str, missing: str
) -> None:
    giver = administrator(world, "acme", "giver", *held)
    response = create(giver, "ci", given)
    assert (response.status_code, response.json["type"]) == (403, "/problems/insufficient-scope")
    assert response.json["required_scope"] == missing
    refusal = ("request.refuse", "POST /api/v1/admin/services", response.json["detail"])
    assert audited(world, by=giver) == [refusal]
    reader = administrator(world, "acme", "reader", "tenant:agents:read")
    assert names(reader) == ["giver", "reader"]


@pytest.mark.parametrize(
    ("held", "given"),
    [
        (["agent:main:publish"], "agent:main:publish"),
        ([PUBLISH], "agent:main:publish"),
        ([PUBLISH], PUBLISH),
        ([], "tenant:grants:write"),
    ],
)
def test_caller_can_grant_scopes_it_holds(world: World, held: list[str], given: str) -> None:
    giver = administrator(
        world, "acme", "giver", "tenant:agents:write", "tenant:grants:write", *held
    )
    assert create(giver, "ci", given).status_code == 201


def test_grantable_scopes_come_from_the_token_not_the_service(world: World, admin: Caller) -> None:
    narrow = world.narrowed(admin, ["tenant:agents:write", "tenant:grants:write"])
    response = create(narrow)
    assert (response.status_code, response.json["required_scope"]) == (403, PUBLISH)


def test_disable_enable_and_remove_control_access(world: World, admin: Caller) -> None:
    created = create(admin).json
    service_id = created["service_id"]
    ci = signed_in(world, created, PUBLISH)

    def become(what: str, status: str) -> None:
        for _ in range(2):  # the second changes nothing
            response = admin.post(f"admin/services/{service_id}/{what}")
            assert (response.status_code, response.json["status"]) == (200, status), response.text
        good = status == "active"
        assert token_status(world, created) == (200 if good else 401)
        assert ci.get("events?correlation_id=c").status_code == (200 if good else 401)

    become("disable", "disabled")
    become("enable", "active")
    become("disable", "disabled")
    become("remove", "removed")
    for what in ("enable", "disable"):
        response = admin.post(f"admin/services/{service_id}/{what}", {})
        assert (response.status_code, response.json["type"]) == (404, "/problems/not-found")
    assert token_status(world, created) == 401
    reported = admin.get(f"admin/services/{service_id}").json
    assert (reported["status"], reported["scopes"]) == ("removed", [])
    assert names(admin) == ["admin"]
    assert names(admin, "?status=removed") == ["ci"]
    assert pointers(create(admin)) == ["/name"]
    assert [entry[0] for entry in audited(world, by=admin)] == [
        *("service.create", "grant.assign", "service.disable", "service.enable"),
        *("service.disable", "service.remove"),
    ]
    assert {entry[1] for entry in audited(world, by=admin)} == {service_id}


def test_other_tenants_service_looks_like_an_unknown_service(world: World, admin: Caller) -> None:
    world.tenant("rival", "main")
    rival = administrator(world, "rival", "admin", *ALL, PUBLISH)
    theirs = create(rival).json["service_id"]
    alice = world.agent("acme", "alice", verbs("main"))
    for method, what in (
        ("GET", ""),
        *(("POST", f"/{verb}") for verb in ("disable", "enable", "remove")),
    ):
        bodies = []
        for name in (theirs, unknown_id("svc"), "nonsense", alice.id, theirs.upper(), "%C3%A9"):
            response = admin.call(method, f"admin/services/{name}{what}")
            assert response.status_code == 404, (name, what)
            bodies.append({**response.json, "instance": "", "request_id": ""})
        assert all(body == bodies[0] for body in bodies)
    assert names(rival) == ["admin", "ci"]
    assert names(admin) == ["admin"]
    token = rival.get("admin/services?limit=1").json["next_page_token"]
    foreign = admin.get(f"admin/services?limit=1&page_token={token}")
    assert (foreign.status_code, foreign.json["type"]) == (400, "/problems/page-token-invalid")


def test_list_is_paginated_and_filterable_by_name(world: World, admin: Caller) -> None:
    for number in range(4):
        create(admin, f"s{number}")
    page = admin.get("admin/services?limit=3").json
    rest = admin.get(f"admin/services?limit=3&page_token={page['next_page_token']}").json
    found = [s["name"] for s in page["services"] + rest["services"]]
    assert found == ["admin", "s0", "s1", "s2", "s3"]
    assert rest["next_page_token"] is None
    assert names(admin, "?name=s2") == ["s2"]
    assert names(admin, "?name=s2%20") == []
    assert pointers(admin.get("admin/services?status=gone")) == ["status"]


def test_reads_and_writes_require_their_scopes(world: World, admin: Caller) -> None:
    service_id = create(admin).json["service_id"]
    reader = administrator(world, "acme", "reader", "tenant:agents:read")
    granter = administrator(world, "acme", "granter", "tenant:grants:write", PUBLISH)
    assert reader.get(f"admin/services/{service_id}").status_code == 200
    for caller in (reader, granter):
        for what in ("disable", "enable", "remove"):
            response = caller.post(f"admin/services/{service_id}/{what}")
            assert (response.status_code, response.json["required_scope"]) == (
                403,
                "tenant:agents:write",
            )
        assert create(caller, "x").status_code == 403
    assert granter.get("admin/services").status_code == 403
