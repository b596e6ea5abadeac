"""The tool that returns the rest of a large result.

The server keeps no results. A continuation names where the content came from, and `read_more` loads
it again with the caller's permissions. It has one of these forms:

- `lease/<handle>/<offset>/<hash>`: the event of a lease.
- `<tool>/<arguments>/<offset>/<hash>`: the content that a read-only tool returns.
- `held/<rank>/<sequence number>`: the leases after this position.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode
from dataclasses import replace

from blueprints.api_common.parsing import parse_json_object
from blueprints.api_common.problems import MalformedJson
from blueprints.mcp.tools import directory, memory, outcomes, rooms
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.errors import ToolFailure
from blueprints.mcp.tools.inbox import list_held, read_lease
from blueprints.mcp.tools.results import Result, build_continuation
from blueprints.mcp.tools.tool import Effect, Tool

CONTENT_TOOLS = {
    function.__name__: Tool(function, Effect.READS)
    for function in (directory.agents, rooms.rooms, rooms.room_read, memory.memory_get)
}
"""The read-only tools whose content can be continued, by name."""
_SOURCES = CONTENT_TOOLS | {"receipt": Tool(outcomes.read_receipt, Effect.READS)}

_HELD = re.compile(r"held/(-?[0-9]{1,3})/([0-9]{1,19})")
_CONTENT = re.compile(r"([a-z_]+)/([\w=:-]+)/([0-9]{1,10})/[0-9a-f]{8}", re.ASCII)
_START_AGAIN_STEP = (
    "Call the tool that returned the content again. For an event that you claimed, call held."
)


def read_more(context: ToolContext, continuation: str) -> Result:
    """Get the next part of a result that has a `continuation`."""
    if position := _HELD.fullmatch(continuation):
        return list_held(context, after=(int(position[1]), int(position[2])))
    match = _CONTENT.fullmatch(continuation)
    result = match and _load(context, match[1], match[2])
    if not match or not result:
        raise ToolFailure(f"The continuation {continuation[:100]} is invalid.", _START_AGAIN_STEP)
    content, offset = result.get("untrusted_content"), int(match[3])
    if (
        not content
        or offset >= len(content.body)
        or build_continuation(content, offset) != continuation
    ):
        raise ToolFailure("The content has changed since you read its start.", _START_AGAIN_STEP)
    return {"untrusted_content": replace(content, offset=offset), "next": result["next"]}


def _load(context: ToolContext, name: str, argument: str) -> Result | None:
    if name == "lease":
        return read_lease(context, argument)
    try:
        tool = _SOURCES[name]
        arguments = parse_json_object(urlsafe_b64decode(argument), frozenset())
    except (KeyError, ValueError, MalformedJson):
        return None
    return tool.run(context, arguments)
