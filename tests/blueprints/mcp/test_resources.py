"""The resource that shows open events."""

from __future__ import annotations

import pytest

from blueprints.mcp.resources import PENDING_URI
from tests.blueprints.support.mcp import VERSIONS, send
from tests.blueprints.support.mcp_model import BLOCK, HOSTILE
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("version", VERSIONS)
def test_resource_shows_open_events_without_claiming_them(
    alice: Caller, bob: Caller, version: str
) -> None:
    event_id = bob.publish(alice, payload={"text": HOSTILE, "trailer": "x" * 9000})[0]["event_id"]
    (listed,) = send(alice, "resources/list", version=version).json["result"]["resources"]
    result = send(alice, "resources/read", {"uri": listed["uri"]}, version=version).json["result"]
    text = result["contents"][0]["text"]
    assert event_id in text
    assert "THEIRS" in text
    assert "THEIRS" not in BLOCK.sub("", text)
    assert len(text) < 1000
    assert result.get("ttlMs", 0) == 0
    assert bob.get(f"events/{event_id}").json["status"] == "pending"


def test_unknown_resource_is_invalid_params(alice: Caller) -> None:
    error = send(alice, "resources/read", {"uri": "restante://other"}).json["error"]
    assert (error["code"], error["data"]) == (-32602, {"uri": "restante://other"})


def test_resource_needs_an_inbox_and_the_read_scope(world: World) -> None:
    for caller, reason in (
        (world.agent("acme", "writer", ["agent:main:publish"]), "read scope"),
        (world.service("acme", "shop", ["tenant:events:publish"]), "no inbox"),
    ):
        error = send(caller, "resources/read", {"uri": PENDING_URI}).json["error"]
        assert reason in error["message"]
