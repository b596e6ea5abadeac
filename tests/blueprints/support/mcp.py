"""Send MCP messages to the in-process application."""

from __future__ import annotations

from typing import Any

from werkzeug.test import TestResponse

from tests.support.world import Caller

MAX_TOOL_LIST_BYTES = 12_000  # 3,000 tokens

CURRENT = "2026-07-28"
VERSIONS = (CURRENT, "2025-11-25", "2025-06-18", "2025-03-26")


def build_request(
    method: str, params: dict[str, Any] | None = None, version: str = CURRENT
) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the body and the headers of a valid request."""
    params, headers = dict(params or {}), {"MCP-Protocol-Version": version}
    if version not in VERSIONS[1:]:
        params["_meta"] = {
            "io.modelcontextprotocol/protocolVersion": version,
            "io.modelcontextprotocol/clientCapabilities": {},
            **params.get("_meta", {}),
        }
        headers["Mcp-Method"] = method
        if name := params.get("name", params.get("uri")):
            headers["Mcp-Name"] = str(name)
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}, headers


def send(
    caller: Caller,
    method: str,
    params: dict[str, Any] | None = None,
    *,
    version: str = CURRENT,
    query: str = "",
) -> TestResponse:
    """Send a request. `query` is a query string without its question mark."""
    body, headers = build_request(method, params, version)
    return caller.post("/mcp", body, headers=headers, query_string=query)


def call_tool(caller: Caller, name: str, /, *, query: str = "", **arguments: Any) -> dict[str, Any]:
    """Call a tool and return its `CallToolResult`, which may have `isError`."""
    response = send(caller, "tools/call", {"name": name, "arguments": arguments}, query=query)
    assert response.status_code == 200, response.text
    result: dict[str, Any] = response.json["result"]
    return result
