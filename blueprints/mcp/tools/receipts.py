"""The tools that return what became of an event or an assignment."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from blueprints.mcp.tools.arguments import Id
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.errors import explain_not_found
from blueprints.mcp.tools.results import Result, build_source
from blueprints.mcp.tools.untrusted import Untrusted


def receipt(
    context: ToolContext,
    event_id: Annotated[Id, Field(description="The ID of an event that you published.")],
) -> Result:
    """Get the status, progress, result and last error of an event that you published."""
    path = {"event_id": event_id}
    with explain_not_found(
        f"You did not publish an event with the ID {event_id!r}, or it has been deleted."
    ):
        found = context.call("events.get_receipt", path).content
    facts = ("event_id", "status", "stage", "expiry_reason", "recipient_id", "project", "attempts")
    written = ("type", "correlation_id", "result", "progress", "last_error")
    is_open = found["status"] in ("scheduled", "pending", "claimed")
    return {
        **{name: found[name] for name in facts},
        "untrusted_content": Untrusted.of(
            {name: found[name] for name in written},
            author=f"agent {found['recipient_id']}",
            source=build_source("receipt", path),
        ),
        "next": "The event is not finished. Call receipt again later."
        if is_open
        else "The event is finished. Its result or last_error is in untrusted_content.",
    }
