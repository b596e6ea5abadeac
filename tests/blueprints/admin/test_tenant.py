"""Tests for reading and updating tenant settings, on each database."""

from __future__ import annotations

from typing import Any

import pytest

from restante.ids import Prefix, encode_id
from tests.blueprints.support.administration import administrator, audited
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.usefixtures("database")

ORIGIN = "https://app.example.com"


def change(caller: Caller, **members: Any) -> Any:
    return caller.call("PATCH", "admin/tenant", json=members)


def test_settings_can_be_read_and_updated_individually(world: World, admin: Caller) -> None:
    tenant_id = encode_id(Prefix.TENANT, world.tenants["acme"])
    plain = {
        "tenant_id": tenant_id,
        "name": "acme",
        "require_signatures": False,
        "allowed_origins": [],
        "max_pending": None,
        "redacted_paths": [],
        "protocols": ["mcp", "a2a"],
    }
    assert admin.get("admin/tenant").json == plain
    origins = ["https://b.example.com", ORIGIN, "http://localhost:3000"]
    assert change(admin, allowed_origins=origins).json == {
        **plain,
        "allowed_origins": sorted(origins),
    }
    assert change(admin, max_pending=7).json["max_pending"] == 7
    assert change(admin, redacted_paths=["/b", "/a/*"]).json["redacted_paths"] == ["/a/*", "/b"]
    assert change(admin, redacted_paths=["a"]).status_code == 422
    assert change(admin, redacted_paths=[]).json["redacted_paths"] == []
    changed = change(admin, require_signatures=True, allowed_origins=[ORIGIN])
    expected = {
        **plain,
        "require_signatures": True,
        "allowed_origins": [ORIGIN],
        "max_pending": 7,
    }
    assert (changed.status_code, changed.json) == (200, expected)
    assert admin.get("admin/tenant").json == expected
    # Null means omitted, except for a limit, where it removes the limit.
    assert change(admin, max_pending=None, allowed_origins=None).json == {
        **expected,
        "max_pending": None,
    }
    assert change(admin, require_signatures=False, allowed_origins=[]).json == plain
    assert [entry[:2] for entry in audited(world, by=admin)] == [("tenant.update", tenant_id)] * 7
    reasons = [reason for _, _, reason in audited(world, by=admin)]
    assert reasons[1] == "max_pending 7"
    assert reasons[2] == 'redacted_paths ["/a/*","/b"]'
    assert sorted(reasons[4].split(", ")) == [
        f'allowed_origins ["{ORIGIN}"]',
        "require_signatures true",
    ]


def test_unchanged_settings_are_not_audited(world: World, admin: Caller) -> None:
    for _ in range(3):
        assert change(admin, max_pending=7, allowed_origins=[ORIGIN]).status_code == 200
    assert len(audited(world, by=admin)) == 1


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({}, [""]),
        ({"allowed_origins": None}, [""]),
        ({"name": "other"}, ["/name"]),
        ({"max_pending": 0}, ["/max_pending"]),
        ({"max_pending": 2**31}, ["/max_pending"]),
        ({"max_pending": 1.5}, ["/max_pending"]),
        ({"max_pending": "7"}, ["/max_pending"]),
        ({"require_signatures": "yes"}, ["/require_signatures"]),
        ({"allowed_origins": ORIGIN}, ["/allowed_origins"]),
        ({"allowed_origins": ["*"]}, ["/allowed_origins/0"]),
        ({"allowed_origins": [ORIGIN, f"{ORIGIN}/"]}, ["/allowed_origins/1"]),
        ({"allowed_origins": [ORIGIN, ORIGIN]}, ["/allowed_origins/1"]),
        ({"allowed_origins": ["http://app.example.com"]}, ["/allowed_origins/0"]),
        ({"allowed_origins": [f"{ORIGIN}:{n}" for n in range(1000, 1051)]}, ["/allowed_origins"]),
        ({"allowed_origins": ["x" * 301]}, ["/allowed_origins/0"]),
        ({"max_pending": 7, "allowed_origins": ["null"]}, ["/allowed_origins/0"]),
    ],
)
def test_invalid_update_changes_nothing(
    world: World, admin: Caller, body: dict[str, Any], expected: list[str]
) -> None:
    before = admin.get("admin/tenant").json
    assert pointers(change(admin, **body)) == expected
    assert admin.get("admin/tenant").json == before
    assert audited(world, by=admin) == []


def test_maximum_number_of_long_origins_is_stored(admin: Caller) -> None:
    host = ".".join(["a" * 60] * 4)
    origins = [f"https://{host}:{n}" for n in range(1000, 1050)]
    assert change(admin, allowed_origins=origins).json["allowed_origins"] == origins
    assert admin.get("admin/tenant").json["allowed_origins"] == origins


def test_settings_are_isolated_between_tenants(world: World, admin: Caller) -> None:
    world.tenant("rival", "main")
    rival = administrator(world, "rival")
    change(admin, max_pending=7, allowed_origins=[ORIGIN])
    reported = rival.get("admin/tenant").json
    assert (reported["name"], reported["max_pending"], reported["allowed_origins"]) == (
        "rival",
        None,
        [],
    )


def test_require_signatures_rejects_unsigned_claims(world: World, admin: Caller) -> None:
    alice = world.agent("acme", "alice", verbs("main"))
    assert alice.post("A/inbox/claim", {}).status_code == 200
    change(admin, require_signatures=True)
    fresh = world.narrowed(alice, verbs("main"))
    refused = fresh.post("A/inbox/claim", {})
    assert (refused.status_code, refused.json["type"]) == (401, "/problems/signature-missing")
    assert fresh.get("A/inbox/stats").status_code == 200


def test_max_pending_applies_across_all_inboxes(world: World, admin: Caller) -> None:
    alice, bob = (world.agent("acme", name, verbs("main")) for name in ("alice", "bob"))
    change(admin, max_pending=2)
    alice.publish(alice, bob)
    full = alice.post(
        "events", {"recipients": [bob.id], "project": "main", "type": "t", "payload": {}}
    )
    assert (full.status_code, full.json["type"]) == (429, "/problems/inbox-full")
    change(admin, max_pending=None)
    alice.publish(bob)


def test_settings_require_the_agents_write_scope(world: World) -> None:
    for scope in ("tenant:agents:read", "tenant:audit:read", "tenant:grants:write"):
        other = administrator(world, "acme", scope, scope)
        for response in (other.get("admin/tenant"), change(other, max_pending=7)):
            assert response.status_code == 403
            assert response.json["required_scope"] == "tenant:agents:write"
    alice = world.agent("acme", "alice", verbs("main"))
    assert alice.get("admin/tenant").status_code == 403
