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
    assert "room_post" in reader.claim()["note"]
    page = reader.ok("room_read", **where, limit=1)
    assert [post["content"] for post in reader.content(page)] == [HOSTILE * 200]
    page = reader.ok("room_read", **where, after=page["last_number"])
    assert (page["has_more"], reader.content(page)[0]["content"]) == (False, {"n": 2})
