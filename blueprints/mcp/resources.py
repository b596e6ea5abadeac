"""The MCP resource `restante://inbox/pending`, which shows open events without claiming them."""

from __future__ import annotations

from typing import Any

from blueprints.api_common.auth import audit_denial
from blueprints.api_common.call import ApiRequest
from blueprints.api_common.json_rpc import InvalidParams
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.errors import ToolFailure
from blueprints.mcp.tools.leases import WAIT_STEP, Event, describe_sender, parse_event
from blueprints.mcp.tools.results import Result, render_text
from blueprints.mcp.tools.untrusted import Untrusted
from restante.errors import InsufficientScope

PENDING_URI = "restante://inbox/pending"
PENDING = {
    "uri": PENDING_URI,
    "name": "pending",
    "title": "Open events",
    "description": "The oldest unfinished events in the inbox. Reading them does not claim them.",
    "mimeType": "text/plain",
}
MAX_EVENTS = 10
PREVIEW_CHARACTERS = 400


def read_resource(call: ApiRequest, uri: str) -> dict[str, Any]:
    """Return an MCP `ReadResourceResult` with the start of each of the oldest open events.

    Raises:
        InvalidParams: There is no such resource, or the caller may not read an inbox.
    """
    if uri != PENDING_URI:
        raise InvalidParams(f"There is no such resource. Use {PENDING_URI}.", uri=uri[:200])
    context = ToolContext(call)
    projects = ",".join(context.options.project) or None
    query = {"status": "open", "limit": MAX_EVENTS, "projects": projects}
    try:
        page = context.call("agents.read_inbox", query=query).content
    except ToolFailure as failure:
        raise InvalidParams(failure.to_result()["error"], uri=uri) from None
    except InsufficientScope as error:
        audit_denial(error, call.http_request)
        raise InvalidParams("Reading the inbox needs the read scope.", uri=uri) from None
    events = [_describe(parse_event(event)) for event in page["events"]]
    step = "Call claim to get a whole event and work on it." if events else WAIT_STEP
    text = render_text({"events": events, "has_more": page["has_more"], "next": step})
    return {"contents": [{"uri": uri, "mimeType": PENDING["mimeType"], "text": text}]}


def _describe(event: Event) -> Result:
    sender = event["producer"]
    content = Untrusted.of(
        {"type": event["type"], "sender_name": sender["name"], "payload": event["payload"]},
        author=describe_sender(event),
    )
    return {
        **{name: event[name] for name in ("event_id", "project", "status")},
        "untrusted_content": content.render(min(len(content.body), PREVIEW_CHARACTERS)),
    }
