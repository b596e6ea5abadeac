"""Tests for replacing agent grants and preventing privilege escalation, on each database."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.blueprints.support.administration import administrator, audited
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World, verbs

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]


def replace_grants(caller: Caller, agent: Caller, *grants: Any) -> Any:
    return caller.call("PUT", f"admin/agents/{agent.id}/grants", json={"grants": list(grants)})


def get_grants(caller: Caller, agent: Caller) -> list[str]:
    found: list[str] = caller.get(f"admin/agents/{agent.id}/grants").json["grants"]
    return found


def test_put_replaces_all_grants(world: World, admin: Caller, alice: Caller) -> None:
    alice.publish(alice)
    response = replace_grants(
        admin, alice, "agent:other:read", "agent:main:read", "agent:*:publish", "agent:main:read"
    )
    assert response.status_code == 200, response.text
    now = ["agent:*:publish", "agent:main:read", "agent:other:read"]
    assert response.json == {"agent_id": alice.id, "grants": now}
    assert get_grants(admin, alice) == now
    # Removed grants affect existing tokens. New grants need a new token.
    assert alice.post("A/inbox/claim", {}).status_code == 403
    assert len(alice.get("A/inbox").json["events"]) == 1
    assert alice.get("A/inbox?projects=other").status_code == 403
    newer = world.narrowed(alice, verbs("other", "read", "publish"))
    assert newer.get("A/inbox?projects=other").status_code == 200
    gone = sorted({*verbs("main")} - {"agent:main:read"})
    reason = f"removed: {', '.join(gone)}; added: agent:*:publish, agent:other:read"
    assert audited(world, by=admin) == [("grant.assign", alice.id, reason)]


def test_unchanged_grants_are_not_audited(world: World, admin: Caller, alice: Caller) -> None:
    assert replace_grants(admin, alice, *verbs("main")).json["grants"] == sorted(verbs("main"))
    assert audited(world, by=admin) == []


def test_empty_list_removes_all_grants(world: World, admin: Caller, alice: Caller) -> None:
    assert replace_grants(admin, alice).json["grants"] == []
    assert alice.get("A/inbox").status_code == 403
    assert len(audited(world, by=admin)) == 1


@pytest.mark.parametrize(
    ("grants", "pointer"),
    [
        (["agent:main:read", "agent:nope:read"], "/grants/1"),
        (["agent:main:write"], "/grants/0"),
        (["tenant:agents:write"], "/grants/0"),
        (["agent:MAIN:read"], "/grants/0"),
        ([7], "/grants/0"),
        (["x" * 97], "/grants/0"),
        ([f"agent:main:read{n}" for n in range(201)], "/grants"),
    ],
)
def test_invalid_grant_returns_422(
    world: World, admin: Caller, alice: Caller, grants: list[Any], pointer: str
) -> None:
    assert pointers(replace_grants(admin, alice, *grants)) == [pointer]
    assert get_grants(admin, alice) == sorted(verbs("main"))
    assert audited(world, by=admin) == []


def test_other_tenants_project_looks_like_an_unknown_project(
    world: World, admin: Caller, alice: Caller
) -> None:
    world.tenant("rival", "theirs")
    response = replace_grants(admin, alice, "agent:theirs:read")
    absent = replace_grants(admin, alice, "agent:absent:read")
    assert pointers(response) == pointers(absent) == ["/grants/0"]
    assert response.json["errors"][0]["detail"] == absent.json["errors"][0]["detail"].replace(
        "absent", "theirs"
    )


def test_long_grant_list_is_split_across_audit_entries(
    world: World, admin: Caller, alice: Caller
) -> None:
    for number in range(20):
        admin.post("admin/projects", {"slug": f"a-project-of-number-{number:03}"})
    given = [f"agent:a-project-of-number-{number:03}:read" for number in range(20)]
    replace_grants(admin, alice, *verbs("main"), *given)
    reported = [
        reason for action, _, reason in audited(world, by=admin) if action == "grant.assign"
    ]
    assert len(reported) > 1
    assert all(reason.startswith("added: ") for reason in reported)
    assert [scope for reason in reported for scope in reason[7:].split(", ")] == given


@pytest.mark.all_databases
def test_concurrent_replacements_never_mix(world: World, admin: Caller, alice: Caller) -> None:
    """Never a mixture: each says all."""
    sides = [verbs("main", "read", "claim"), verbs("other", "publish", "memory")]

    def say(number: int) -> tuple[int, list[str]]:
        one = Caller(world.app.test_client(), admin.id, admin.secret, admin.token)
        response = replace_grants(one, alice, *sides[number % 2])
        return response.status_code, response.json.get("grants")

    with ThreadPoolExecutor(4) as pool:
        answers = list(pool.map(say, range(8)))
    assert {status for status, _ in answers} == {200}
    assert all(grants == sorted(sides[number % 2]) for number, (_, grants) in enumerate(answers))
    assert get_grants(admin, alice) in [sorted(side) for side in sides]


def test_grants_write_scope_cannot_escalate_privileges(world: World, alice: Caller) -> None:
    granter = administrator(world, "acme", "granter", "tenant:grants:write")
    path = f"admin/agents/{granter.id}/grants"
    assert granter.call("PUT", path, json={"grants": []}).status_code == 404
    path = f"admin/services/{granter.id}/grants"
    assert granter.call("PUT", path, json={"grants": []}).status_code == 403
    assert pointers(replace_grants(granter, alice, "tenant:grants:write")) == ["/grants/0"]
    assert replace_grants(granter, alice, "agent:*:publish").status_code == 200
    # Acting as the agent needs a credential, which this caller cannot create.
    for body in ({"type": "client_secret"}, {"name": "mine", "grants": verbs("main")}):
        below = "admin/agents" if "name" in body else f"admin/agents/{alice.id}/credentials"
        refused = granter.post(below, body)
        assert (refused.status_code, refused.json["required_scope"]) == (403, "tenant:agents:write")


def test_agents_write_scope_cannot_assign_grants(world: World, alice: Caller) -> None:
    """Services have no grants endpoint, and agents cannot be given `tenant:` scopes."""
    maker = administrator(world, "acme", "maker", "tenant:agents:write")
    refused = maker.post("admin/agents", {"name": "mine", "grants": verbs("main", "read")})
    assert (refused.status_code, refused.json["required_scope"]) == (403, "tenant:grants:write")
    assert maker.post("admin/agents", {"name": "mine", "grants": []}).status_code == 201
    refused = replace_grants(maker, alice, *verbs("main"))
    assert (refused.status_code, refused.json["required_scope"]) == (403, "tenant:grants:write")
    reported = [action for action, _, _ in audited(world, by=maker)]
    assert sorted(reported) == ["agent.create", "grant.assign", "request.refuse", "request.refuse"]
