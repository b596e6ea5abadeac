"""The tools that the MCP server offers."""

from __future__ import annotations

from typing import Any

from blueprints.api.call import ApiRequest
from blueprints.mcp.messages import InvalidParams

INSTRUCTIONS = "You have a Restante inbox. It holds events that others have sent to you."

RAW_ARGUMENTS = frozenset({"payload", "result", "progress", "value"})
"""The arguments, at any level, that `call_tool` gets as `RawJson`, byte for byte. Null stays None."""


def list_tools() -> list[dict[str, Any]]:
    """Return the definitions of all tools as MCP `Tool` objects, in a stable order."""
    return []


def call_tool(req: ApiRequest, name: str, arguments: dict[str, Any]) -> dict[str, Any]:
    """Run a tool and return an MCP `CallToolResult`, which may contain `orjson.Fragment` values.

    A tool that waits removes `LATENCY_START_KEY` from the request's environ.

    Raises:
        InvalidParams: No tool has this name.
        RestanteError: The request fails as a whole, with an HTTP status and a problem document.
    """
    raise InvalidParams(f"There is no tool named {name[:100]!r}. Call tools/list for the names.")
