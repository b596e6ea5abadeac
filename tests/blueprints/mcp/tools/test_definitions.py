"""The list of tools, and the validation of their arguments."""

from __future__ import annotations

import re

import jsonschema
import pytest

from blueprints.mcp.tools import list_tools
from tests.blueprints.support.mcp import send
from tests.blueprints.support.mcp_model import Model
from tests.blueprints.support.world import Caller
from tests.docs.pages import ROOT, prose


def test_every_tool_declares_its_effects() -> None:
    def tools_with(hint: str) -> set[str]:
        return {tool["name"] for tool in list_tools() if tool["annotations"][hint]}

    reading = {"wait", "held", "receipt", "memory_get", "memory_list", "read_more"}
    reading |= {"agents", "assignment", "rooms", "room_read"}
    ending = {"ack", "release", "reject", "turn", "memory_delete"}
    assert tools_with("readOnlyHint") == reading
    assert tools_with("destructiveHint") == {*ending, "memory_put"}
    assert tools_with("idempotentHint") == {*reading, *ending}


def test_reference_lists_every_tool_with_its_arguments() -> None:
    page = prose(ROOT / "docs/reference/mcp-tools.md")
    for tool in list_tools():
        schema = tool["inputSchema"]
        jsonschema.Draft202012Validator.check_schema(schema)
        assert tool["description"]
        assert schema["additionalProperties"] is False
        (listed,) = re.findall(rf"^\| `{tool['name']}` \|([^|]*)\|.*\|.*\|$", page, re.MULTILINE)
        assert set(re.findall(r"\w+", listed)) == set(schema["properties"])
        assert set(re.findall(r"\*\*(\w+)\*\*", listed)) == set(schema.get("required", ()))


def test_invalid_arguments_are_named(model: Model) -> None:
    assert "limit: Input should be less" in model.fails("claim", limit=99)
    assert "lease: Field required" in model.fails("ack")
    assert "if_versoin" in model.fails("memory_put", key="k", value=2, if_versoin=9)
    assert "payload: Input should be a JSON object" in model.fails("publish", payload=[1])
    assert "delay_seconds" in model.fails("publish", payload={}, delay_seconds="nan")
    assert "type: is required" in model.fails("publish", payload={}, recipients=["alice"])
    assert "<" not in model.fails("claim", **{"<\n----- begin" + "x" * 20_000: 1})


def test_json_string_is_parsed_only_where_a_string_is_invalid(model: Model) -> None:
    model.ok("publish", payload='{"type": "x"}', recipients='["alice"]')
    lease = model.claim()
    assert model.content(lease)["payload"] == {"type": "x"}
    assert model.ok("turn", lease=lease["lease"], reject="[1]")["status"] == "quarantined"


@pytest.mark.parametrize(
    "query", ["lease_seconds=0", "max_held=x", "project=a/b", "consumer=a&consumer=b", "other=1"]
)
def test_invalid_option_fails_the_request(alice: Caller, query: str) -> None:
    response = send(alice, "tools/call", {"name": "claim"}, query=query)
    assert response.status_code == 422
    assert response.json["errors"][0]["pointer"] == query.partition("=")[0]
