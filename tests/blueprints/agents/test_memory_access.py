"""Tests for access control on agent memory."""

from __future__ import annotations

from urllib.parse import quote

import pytest

from tests.blueprints.support.memory import put_memory
from tests.support.world import Caller, World, unknown_id, verbs


def test_write_by_another_principal_notifies_the_agent(world: World, alice: Caller) -> None:
    bob = world.agent("acme", "bob", verbs("main", "peer_memory"))
    scribe = world.service("acme", "scribe", ["tenant:memory:write"])
    path = f"agents/{alice.id}/memory/main/k"
    assert bob.call("PUT", path, json={"value": 1}).json["version"] == 1
    assert scribe.call("PATCH", path, json={"merge": {"a": 1}}).json["version"] == 2
    assert scribe.call("DELETE", path).json["version"] == 3
    put_memory(alice, "own", 1)
    alice.call("PUT", "A/memory/main/own?notify=true", json={"value": 2})
    events = alice.get("A/inbox").json["events"]
    assert [(e["type"], e["producer"]["id"], e["payload"]) for e in events] == [
        (
            "memory_update",
            by,
            {"type": "memory_update", "project": "main", "key": key, "version": n},
        )
        for by, key, n in (
            (bob.id, "k", 1),
            (scribe.id, "k", 2),
            (scribe.id, "k", 3),
            (alice.id, "own", 5),
        )
    ]


def test_write_needs_the_scope_and_an_agent_in_the_project(
    world: World, alice: Caller, bob: Caller
) -> None:
    reader = world.agent("acme", "reader", verbs("main", "read"))
    writer = world.agent("acme", "writer", verbs("other", "peer_memory"))
    scribe = world.service("acme", "scribe", ["tenant:memory:write"])
    here = f"agents/{alice.id}/memory"
    service = world.service("acme", "service", verbs("main", "memory"))
    for caller, slug in (
        (reader, "main"),
        (writer, "main"),
        (writer, "nowhere"),
        (bob, "main"),
        (service, "main"),
    ):
        for method, body in (("PUT", {"value": 1}), ("PATCH", {"merge": {}}), ("DELETE", None)):
            response = caller.call(method, f"{here}/{slug}/k", json=body)
            assert response.status_code == 403, (method, slug)
            assert response.json["required_scope"] == f"agent:{slug}:peer_memory"
    assert scribe.call("PUT", f"{here}/nowhere/k", json={"value": 1}).status_code == 404
    # Alice has no access to `other`, and the other ids do not exist in this tenant.
    world.tenant("rival", "main")
    rival = world.agent("rival", "alice", verbs("main"))
    for agent_id, slug in (
        (alice.id, "other"),
        (rival.id, "main"),
        (unknown_id("agt"), "main"),
        ("agt_nonsense", "main"),
    ):
        path = f"agents/{agent_id}/memory/{slug}/k"
        response = scribe.call("PUT", path, json={"value": 1})
        assert (response.status_code, response.json["type"]) == (404, "/problems/not-found")


def test_notify_without_read_access_returns_422(world: World) -> None:
    writer = world.agent("acme", "writer", verbs("main", "memory"))
    response = writer.call("PUT", "A/memory/main/k?notify=true", json={"value": 1})
    assert (response.status_code, response.json["type"]) == (422, "/problems/recipient-refused")
    assert put_memory(writer, "k", 1).json["version"] == 1


def test_only_the_owner_can_read_memory(world: World, alice: Caller, bob: Caller) -> None:
    put_memory(alice, "k", 1)
    scribe = world.service("acme", "scribe", ["tenant:memory:write"])
    for path in ("memory/main/k", "memory", "state"):
        for caller in (bob, scribe):
            assert caller.get(f"agents/{alice.id}/{path}").status_code == 404
    assert alice.get("A/memory/other/k").status_code == 403
    assert alice.get("A/memory?projects=other").status_code == 403
    assert alice.get("A/memory/nowhere/k").status_code == 403


@pytest.mark.parametrize(
    "slug", ['ma"in', "ma in", "ma\r\nX: y", "ma\u20acin", "ma\u00e9in", "ma\\in", "*"]
)
def test_malformed_project_slug_returns_403(alice: Caller, slug: str) -> None:
    for method in ("GET", "PUT"):
        body = {"value": 1} if method == "PUT" else None
        response = alice.call(method, f"A/memory/{quote(slug)}/k", json=body)
        assert (response.status_code, response.json["type"]) == (
            403,
            "/problems/insufficient-scope",
        )
        challenge = response.headers["WWW-Authenticate"]
        assert challenge.startswith('Bearer realm="restante", error="insufficient_scope"')
        assert challenge.count('"') == (6 if slug == "*" else 4)  # the slug cannot inject quotes


def test_peer_memory_does_not_cover_own_memory(world: World) -> None:
    peer = world.agent("acme", "peer", verbs("main", "read", "peer_memory"))
    response = put_memory(peer, "k", 1)
    assert (response.status_code, response.json["required_scope"]) == (403, "agent:main:memory")


@pytest.mark.parametrize("who", ["peer", "service", "owner without read", "owner reading other"])
def test_writer_without_read_access_never_sees_the_value(world: World, who: str) -> None:
    owner = world.agent("acme", "owner", [*verbs("main"), "agent:other:read"])
    writer = {
        "peer": lambda: world.agent("acme", "peer", [*verbs("main"), "agent:main:peer_memory"]),
        "service": lambda: world.service("acme", "scribe", ["tenant:memory:write"]),
        "owner without read": lambda: world.narrowed(owner, ["agent:main:memory"]),
        "owner reading other": lambda: world.narrowed(
            owner, ["agent:main:memory", "agent:other:read"]
        ),
    }[who]()
    put_memory(owner, "k", {"api_key": "s3cret", "padding": "x" * 200_000})
    path = f"agents/{owner.id}/memory/main/k"
    responses = [
        writer.call("PATCH", path, json={"merge": {}}),
        writer.call("PATCH", path, json={"merge": {}}, headers={"If-Match": '"99"'}),
        writer.call("PATCH", path, json={"merge": {"more": "y" * 100_000}}),
        writer.call("PUT", path, json={"value": 1}),
        writer.call("DELETE", path),
    ]
    assert [response.status_code for response in responses] == [200, 412, 413, 200, 200]
    for response in responses:
        assert "value" not in response.json
        assert "s3cret" not in response.text
    assert (responses[0].json["version"], responses[0].headers["ETag"]) == (2, '"2"')


def test_owner_with_read_access_gets_the_merged_value(alice: Caller) -> None:
    put_memory(alice, "k", {"a": 1})
    response = alice.call("PATCH", "A/memory/main/k", json={"merge": {"b": 2}})
    assert response.json["value"] == {"a": 1, "b": 2}
