"""The tools that give work to another agent and expect a result."""

from __future__ import annotations

import hashlib
from typing import Annotated, Any

from pydantic import Field

from blueprints.api.raw_json import RawJson
from blueprints.mcp.tools import arguments, outcomes
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.errors import FIX_ARGUMENTS_STEP, ToolFailure
from blueprints.mcp.tools.publishing import build_origin, load_cause, sending_once
from blueprints.mcp.tools.results import Result
from restante.errors import RestanteError
from restante.inbox.publishing.follow_ups import ASK_PREFIX
from restante.permissions.principal import PrincipalKind
from restante.permissions.scopes import ScopeAction

DEFAULT_TYPE = "request"
_REPORTED_STEP = (
    " Do not ask again. You can also do other work or stop: the answer then arrives in your inbox "
    "as a delivery_report event."
)


def ask(
    context: ToolContext,
    *,
    payload: arguments.Payload,
    to: Annotated[str | None, Field(description="The name or ID of the agent.")] = None,
    capability: Annotated[
        arguments.Capability | None,
        Field(description="Instead of `to`: ask the least busy agent with this capability."),
    ] = None,
    project: arguments.Project = None,
    type: Annotated[
        str | None,
        Field(description="The event type, with `to`. Default: payload.type, or else `request`."),
    ] = None,
    seconds: arguments.Seconds = arguments.DEFAULT_WAIT_SECONDS,
    lease: arguments.CauseLease = None,
    idempotency_key: arguments.IdempotencyKey = None,
) -> Result:
    """Send a request to one agent and wait for its answer. The agent may be offline.

    An answer that takes longer than `seconds` is not lost. The result then says how you get it.
    Only the top-level field `answered_by` proves that a person answered.
    """
    if to is None and capability is None:
        raise ToolFailure(
            "The recipient is missing. Give either to or capability. Call agents to list both.",
            FIX_ARGUMENTS_STEP,
        )
    if to is not None and capability is not None:
        raise ToolFailure("Give either to or capability, but not both.", FIX_ARGUMENTS_STEP)
    if to is None and type is not None:
        raise ToolFailure(
            "An event that is routed by capability always has the type work_assignment.",
            "Put your type into the payload, and call ask again without the type argument.",
        )
    body = {"payload": payload, **build_origin(context, project, load_cause(context, lease))}
    wait, has_inbox = outcomes.Wait(context, seconds), _can_claim(context, body["project"])
    if has_inbox:
        failed = "unroutable" if to is None else "quarantined"
        body["report"] = ["completed", failed, "expired", "cancelled"]
    if to is None:
        created = _create_assignment(context, body | {"capability": capability}, idempotency_key)
        name, tool, get, status = (
            "assignment_id",
            "assignment",
            outcomes.get_assignment,
            created["state"],
        )
    else:
        body |= {"recipients": [to], "type": _choose_type(type, payload)}
        created = _publish_request(context, body, idempotency_key)
        name, tool, get, status = "event_id", "receipt", outcomes.get_receipt, created["status"]
    try:
        result = get(context, created[name], wait)
    except RestanteError:
        # The request has been sent. An error, even a 401, would make the client send it again.
        step = f"The request was sent. For its answer, call {tool} with {name}={created[name]}."
        result = {name: created[name], "status": status, "next": step}
    if has_inbox and result["status"] in outcomes.OPEN_STATUSES:
        result["next"] += _REPORTED_STEP
    return result


def assign(
    context: ToolContext,
    *,
    payload: arguments.Payload,
    capability: Annotated[
        arguments.Capability | None, Field(description="A capability that the agent must have.")
    ] = None,
    candidates: Annotated[
        list[str] | None, Field(description="The names or IDs to choose from. Default: all agents.")
    ] = None,
    project: arguments.Project = None,
    deadline_seconds: Annotated[
        float | None, Field(description="Give up if no agent has started by then.")
    ] = None,
    unread_timeout_seconds: Annotated[
        float | None,
        Field(description="Try the next agent if the chosen one has not started by then."),
    ] = None,
    lease: arguments.CauseLease = None,
    idempotency_key: arguments.IdempotencyKey = None,
) -> Result:
    """Give work to the least busy suitable agent, without waiting. If it fails, another gets it."""
    body = {
        "payload": payload,
        "capability": capability,
        "candidates": candidates,
        "deadline_seconds": deadline_seconds,
        "unread_timeout_seconds": unread_timeout_seconds,
        **build_origin(context, project, load_cause(context, lease)),
    }
    return outcomes.describe_assignment(context, _create_assignment(context, body, idempotency_key))


def _can_claim(context: ToolContext, project: str) -> bool:
    is_agent = context.principal.kind is PrincipalKind.AGENT
    return is_agent and project in context.list_projects(ScopeAction.CLAIM)


def _choose_type(type: str | None, payload: RawJson) -> str | None:
    """Return the event type, or None if the API takes it from the payload."""
    return DEFAULT_TYPE if type is None and not isinstance(payload.value.get("type"), str) else type


def _publish_request(context: ToolContext, body: dict[str, Any], given_key: str | None) -> Any:
    with sending_once(given_key) as key:
        correlation_id = ASK_PREFIX + hashlib.sha256(key.encode()).hexdigest()[:16]
        body = body | {"idempotency_key": key, "correlation_id": correlation_id}
        return context.call("events.publish_events", body=body).content["events"][0]


def _create_assignment(context: ToolContext, body: dict[str, Any], given_key: str | None) -> Any:
    with sending_once(given_key) as key:
        headers = {"Idempotency-Key": key}
        return context.call("coordination.create_assignment", body=body, headers=headers).content
