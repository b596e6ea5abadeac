"""The list of tools, and the validation of their arguments."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

import jsonschema
import pytest

from blueprints.mcp.tools import list_tools
from tests.blueprints.support.mcp import MAX_TOOL_LIST_BYTES, VERSIONS, send
from tests.blueprints.support.mcp_model import ToolCaller, get_event_id
from tests.docs.pages import prose
from tests.support.paths import ROOT
from tests.support.world import Caller

# Before you add a name, check that none of these means the same thing.
ARGUMENT_NAMES = {
    *("to", "capability", "payload", "type", "title", "priority", "project", "idempotency_key"),
    *("lease", "leases", "event_id", "room_id", "key", "value", "if_version"),
    *("result", "progress", "error", "outcome", "reason", "publish", "memory"),
    *("seconds", "delay_seconds", "deadline_seconds", "unread_timeout_seconds"),
    *("limit", "after", "page_token", "continuation"),
}
PLAIN_KEYWORDS = {
    *("type", "description", "default", "enum", "properties", "required", "additionalProperties"),
    *("items", "minItems", "maxItems", "minimum", "maximum", "minLength", "maxLength", "pattern"),
}
SCHEMAS = {tool["name"]: tool["inputSchema"] for tool in list_tools()}


@pytest.mark.parametrize("version", VERSIONS)
def test_list_has_at_most_17_tools_in_3000_tokens(alice: Caller, version: str) -> None:
    response = send(alice, "tools/list", version=version)
    assert len(response.json["result"]["tools"]) <= 17
    assert max(len(response.data), len(json.dumps(response.json))) <= MAX_TOOL_LIST_BYTES


def walk(schema: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield schema
    for child in schema.get("properties", {}).values():
        yield from walk(child)
    if schema.get("type") == "array":
        yield from walk(schema["items"])


@pytest.mark.parametrize("tool", sorted(SCHEMAS))
def test_schema_is_plain(tool: str) -> None:
    """Some model providers reject unions, references and values without a type."""
    for schema in walk(SCHEMAS[tool]):
        assert schema.keys() <= PLAIN_KEYWORDS
        assert schema["type"] in ("object", "array", "string", "integer", "number", "boolean")


def test_memory_key_can_be_deleted_without_null(model: ToolCaller, alice: Caller) -> None:
    alice.publish(alice)
    ack = {"lease": model.claim()["lease"], "memory": [{"key": "k"}]}
    for tool, arguments in (("memory_put", {"key": "k"}), ("ack", ack)):
        model.ok("memory_put", key="k", value={"n": 1})
        jsonschema.validate(arguments, SCHEMAS[tool])
        model.ok(tool, **arguments)
        assert "does not exist" in model.ok("memory_get", key="k")["next"]


def test_one_thing_has_one_name_and_one_type_in_all_tools() -> None:
    types: dict[str, Any] = {}
    for tool, root in SCHEMAS.items():
        for schema in walk(root):
            for name, argument in schema.get("properties", {}).items():
                assert types.setdefault(name, argument["type"]) == argument["type"], (tool, name)
    assert types.keys() == ARGUMENT_NAMES


@pytest.mark.parametrize("tool", sorted(SCHEMAS))
def test_required_arguments_are_enough(
    model: ToolCaller, alice: Caller, bob: Caller, tool: str
) -> None:
    alice.publish(alice, payload={"text": "x" * 10_000})
    room = alice.post("rooms", {"project": "main", "name": "r", "members": ["bob"]}).json
    values = {"to": ["bob"], "payload": {"n": 1}, "key": "k", "reason": "no"}
    values |= model.claim() | room
    values["event_id"] = get_event_id(values)
    arguments = {name: values[name] for name in SCHEMAS[tool].get("required", ())}
    if tool == "ask":  # Model APIs reject a top-level anyOf, so the description states the choice.
        arguments |= {"to": ["bob"], "seconds": 0}
    if tool == "ack":
        arguments["lease"] = values["lease"]
    jsonschema.validate(arguments, SCHEMAS[tool])
    model.ok(tool, **arguments)


def test_same_message_can_be_asked_published_and_sent_with_an_ack(
    model: ToolCaller, alice: Caller, bob: Caller, ci: Caller
) -> None:
    ci.publish(alice)
    task, peer = model.claim(), ToolCaller(bob)
    lease, message = task["lease"], {"to": "bob", "payload": {"text": "Is this safe?"}}
    model.ok("memory_get", key="verdict")
    model.ok("ask", **message, type="review", lease=lease, seconds=0)
    peer.ok("ack", lease=peer.claim()["lease"], result="yes")
    lease = model.claim()["lease"]
    model.ok("publish", **message, lease=lease, project=None)
    model.ok("ack", lease=lease, publish=[message], memory=[{"key": "verdict", "value": "yes"}])
    assert [event["type"] for event in bob.claim()] == ["request", "request"]


def test_every_tool_declares_its_effects() -> None:
    def tools_with(hint: str) -> set[str]:
        return {tool["name"] for tool in list_tools() if tool["annotations"][hint]}

    reading = {"inbox", "held", "memory_get", "read_more", "agents", "rooms", "room_read"}
    ending = {"ack", "release", "reject"}
    assert tools_with("readOnlyHint") == reading
    assert tools_with("destructiveHint") == {*ending, "memory_put"}
    assert tools_with("idempotentHint") == {*reading, *ending}


def test_reference_lists_every_tool_with_its_arguments() -> None:
    page = prose(ROOT / "docs/reference/mcp.md")
    for tool in list_tools():
        schema = tool["inputSchema"]
        jsonschema.Draft202012Validator.check_schema(schema)
        assert tool["description"]
        assert schema["additionalProperties"] is False
        (listed,) = re.findall(rf"^\| `{tool['name']}` \|([^|]*)\|.*\|.*\|$", page, re.MULTILINE)
        assert set(re.findall(r"\w+", listed)) == set(schema["properties"])
        assert set(re.findall(r"\*\*(\w+)\*\*", listed)) == set(schema.get("required", ()))


def test_invalid_arguments_are_named(model: ToolCaller) -> None:
    assert "limit: Input should be less" in model.fails("claim", limit=99)
    assert "lease: Field required" in model.fails("release")
    assert "Give either lease, or only leases" in model.fails("ack")
    assert "if_versoin" in model.fails("memory_put", key="k", value=2, if_versoin=9)
    assert "payload: Input should be a JSON object" in model.fails("publish", payload=[1])
    assert "delay_seconds" in model.fails("publish", payload={}, delay_seconds="nan")
    assert "deadline_seconds" in model.fails("ask", payload={}, to="alice", deadline_seconds=1e30)
    assert "<" not in model.fails("claim", **{"<\n----- begin" + "x" * 20_000: 1})


def test_json_string_is_parsed_only_where_a_string_is_invalid(model: ToolCaller) -> None:
    model.ok("publish", payload='{"type": "x"}', to='["alice"]')
    lease = model.claim()
    assert model.content(lease)["payload"] == {"type": "x"}
    assert model.ok("reject", lease=lease["lease"], reason="[1]")["status"] == "quarantined"


@pytest.mark.parametrize(
    "query", ["lease_seconds=0", "max_held=x", "project=a/b", "consumer=a&consumer=b", "other=1"]
)
def test_invalid_option_fails_the_request(alice: Caller, query: str) -> None:
    response = send(alice, "tools/call", {"name": "claim"}, query=query)
    assert response.status_code == 422
    assert response.json["errors"][0]["pointer"] == query.partition("=")[0]
