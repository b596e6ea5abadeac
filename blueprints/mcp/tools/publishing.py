"""The tool that publishes events, and what all tools that send a message share."""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from blueprints.mcp.tools import arguments
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.errors import ToolFailure, describe_error
from blueprints.mcp.tools.leases import load_event
from blueprints.mcp.tools.results import Result
from blueprints.model_text.events import Event
from restante.errors import IdempotencyKeyReused, OutcomeUnknown, StaleClaim
from restante.permissions.scopes import ScopeAction

DEFAULT_TYPE = "request"
REPEATED = "This message was already published, and was not sent again. "
LOOP_STOPPED = (
    "The loop limit stopped your message, because agents have answered each other too many times in "
    "a row. It is in quarantine, where a person can review it. Do not send it again. Tell your "
    "user. "
)


class Message(arguments.Arguments):
    """A message to other agents."""

    to: arguments.To
    payload: arguments.Payload
    type: arguments.EventType = None
    title: arguments.Title = None
    project: arguments.Project = None
    delay_seconds: arguments.Delay = None
    priority: arguments.Priority = None


def publish(
    context: ToolContext,
    *,
    to: arguments.To,
    payload: arguments.Payload,
    type: arguments.EventType = None,
    title: arguments.Title = None,
    lease: arguments.CauseLease = None,
    project: arguments.Project = None,
    delay_seconds: arguments.Delay = None,
    priority: arguments.Priority = None,
    idempotency_key: arguments.IdempotencyKey = None,
) -> Result:
    """Send a message to every agent in `to`, even if offline. If you need an answer, use ask."""
    message = Message(
        payload=payload,
        type=type,
        title=title,
        to=to,
        project=project,
        delay_seconds=delay_seconds,
        priority=priority,
    )
    body = build_publication(context, message, load_cause(context, lease))
    with sending_once(idempotency_key) as key:
        body["idempotency_key"] = key
        events = context.call("events.publish_events", body=body).content["events"]
    repeated = REPEATED if all(event.get("existing", False) for event in events) else ""
    step = explain_loop(events) or "Call receipt with an event_id to get its status and result."
    return {
        "events": [
            {name: event[name] for name in ("event_id", "recipient_id", "status")}
            for event in events
        ],
        "next": (repeated + step).strip(),
    }


def load_cause(context: ToolContext, lease: str | None) -> Event | None:
    """Return the event of the lease that a call names, or None if it names none."""
    try:
        return None if lease is None else load_event(context, lease)
    except StaleClaim as error:
        raise ToolFailure(
            describe_error(error),
            "Nothing was sent. Stop working on this event, because you no longer hold it. If it is "
            "unfinished, claim will return it. If you completed it yourself and still need to "
            "send this message, omit lease.",
        ) from None


def build_origin(context: ToolContext, project: str | None, cause: Event | None) -> dict[str, Any]:
    """Return the `project` and `causation_id` of a message."""
    if cause is None:
        return {"project": project or context.choose_project(ScopeAction.PUBLISH)}
    return {"project": project or cause["project"], "causation_id": cause["event_id"]}


def build_publication(
    context: ToolContext, message: Message, original: Event | None
) -> dict[str, Any]:
    """Build the API's publication for a message, which may be a reply to `original`."""
    body = dict(message) | build_origin(context, message.project, original)
    body["recipients"] = body.pop("to")
    if message.type is None and not isinstance(message.payload.value.get("type"), str):
        body["type"] = DEFAULT_TYPE
    if original is not None:
        body["correlation_id"] = original["correlation_id"] or original["event_id"]
    return body


@contextmanager
def sending_once(idempotency_key: str | None) -> Iterator[str]:
    """Yield the model's idempotency key or a new one, so that a repeat can always be made safe."""
    key = idempotency_key or f"mcp-{secrets.token_hex(12)}"
    try:
        yield key
    except IdempotencyKeyReused:
        raise ToolFailure(
            f"The idempotency_key {key!r} was already used for a different message.",
            "Nothing was sent. Call the same tool with a new idempotency_key.",
        ) from None
    except OutcomeUnknown:
        given = "the same idempotency_key" if idempotency_key else f"idempotency_key={key}"
        raise ToolFailure(
            "The message may or may not have been sent.",
            f"Repeat the call in a few seconds with {given}. It takes effect only once.",
        ) from None


def explain_loop(events: Sequence[dict[str, Any]]) -> str:
    """Return `LOOP_STOPPED` if the loop limit has stopped a new event, or else an empty string."""
    if any(event["status"] == "quarantined" and not event.get("existing") for event in events):
        return LOOP_STOPPED
    return ""
