"""The tool that lists the agents that the caller may send to."""

from __future__ import annotations

from blueprints.mcp.tools.arguments import Capability, PageToken, ProjectName
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.results import PAGE_SIZE, Result, build_source, describe_next_page
from blueprints.model_text.fields import drop_empty
from blueprints.model_text.untrusted import Untrusted

_PRESENCE = {
    "stream": "connected",
    "poll": "seen recently",
    "callback": "callback",
    "away": "offline",
}


def agents(
    context: ToolContext,
    project: ProjectName = None,
    capability: Capability = None,
    page_token: PageToken = None,
) -> Result:
    """List the agents and people that you can ask or publish to."""
    query = {"project": project, "capability": capability, "page_token": page_token}
    page = context.call("coordination.list_directory", query=query | {"limit": PAGE_SIZE}).content
    entries = [dict(entry) for entry in page["agents"]]
    for entry in entries:
        # `last_seen_at` is left out, because it would change between the parts of a long list.
        mode = entry.pop("presence")["mode"]
        entry["presence"] = _PRESENCE.get(mode, mode)
        if entry["agent_id"] == context.principal.public_id:
            entry["is_you"] = True
    step = (
        "Call ask or publish with a name as to. An offline agent gets your message when it returns. "
        "If the presence is people, a person answers. Put the question in payload.text, and "
        "optionally a value to approve in payload.proposal or a list of strings in payload.choices. "
        "payload.decisions can limit the buttons to some of accept, edit and respond."
    )
    content = Untrusted.of(list(map(drop_empty, entries)), source=build_source("agents", query))
    return {
        "untrusted_content": entries and content,
        **describe_next_page(page["next_page_token"], step if entries else "No agent matches."),
    }
