"""The room tools."""

from __future__ import annotations

import pytest

from tests.blueprints.support.mcp_model import HOSTILE, ToolCaller
from tests.support.world import Caller

pytestmark = pytest.mark.quick


def test_list_post_and_read(model: ToolCaller, bob: Caller) -> None:
    bob.post("rooms", {"project": "main", "name": "THEIRS", "members": ["alice"]})
    (room,) = model.content(model.ok("rooms"))
    where = {"room_id": room["room_id"]}
    first = model.ok("room_post", **where, payload=HOSTILE * 200, idempotency_key="p")
    again = model.ok("room_post", **where, payload=HOSTILE * 200, idempotency_key="p")
    assert again["post_id"] == first["post_id"]
    assert "already published" in again["next"]
    model.ok("room_post", **where, payload={"n": 2})
    assert "payload: must be a non-empty" in model.fails("room_post", **where, payload="")
    reader = ToolCaller(bob)
    assert "post to that room" in reader.claim()["note"]
    page = reader.ok("room_read", **where, limit=1)
    assert [post["content"] for post in reader.content(page)] == [HOSTILE * 200]
    page = reader.ok("room_read", **where, after=page["last_number"])
    assert ("no more" in page["next"], reader.content(page)[0]["content"]) == (True, {"n": 2})


def test_room_can_be_named(model: ToolCaller, alice: Caller, bob: Caller) -> None:
    bob.post("rooms", {"project": "main", "name": "team", "members": ["alice"]})
    bob.post("rooms", {"project": "main", "name": "private", "members": []})
    model.ok("room_post", room_id="team", payload="Hello")
    assert model.content(model.ok("room_read", room_id="team"))[0]["content"] == "Hello"
    assert "Call rooms" in model.fails("room_read", room_id="private")
    alice.post("rooms", {"project": "main", "name": "team", "members": []})
    assert "Several of your rooms" in model.fails("room_post", room_id="team", payload="Hello")
