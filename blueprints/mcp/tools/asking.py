"""The tool that gives work to another agent and expects a result."""

from __future__ import annotations

import hashlib
from functools import partial
from typing import Annotated, Any

import orjson
from pydantic import Field

from blueprints.api_common.raw_json import RawJson
from blueprints.mcp.tools import arguments, outcomes
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.errors import FIX_ARGUMENTS_STEP, ToolFailure
from blueprints.mcp.tools.publishing import (
    Message,
    build_origin,
    build_publication,
    load_cause,
    sending_once,
)
from blueprints.mcp.tools.results import Result
from restante.coordination.routing import list_peers
from restante.errors import RestanteError
from restante.inbox.publishing.follow_ups import ASK_PREFIX
from restante.models.accounts import PrincipalKind
from restante.permissions.scopes import ScopeAction

_REPORTED_STEP = (
    " Do not ask again. You can also do other work or stop: the answer then arrives in your inbox "
    "as a delivery_report event."
)


def ask(
    context: ToolContext,
    *,
    to: arguments.To | None = None,
    capability: arguments.Capability = None,
    payload: arguments.Payload,
    type: arguments.EventType = None,
    lease: arguments.CauseLease = None,
    project: arguments.Project = None,
    seconds: arguments.Seconds = arguments.DEFAULT_WAIT_SECONDS,
    deadline_seconds: Annotated[
        float | None, Field(gt=0, description="Give up if no agent has started by then.")
    ] = None,
    unread_timeout_seconds: Annotated[
        float | None, Field(gt=0, description="Try the next agent if one has not started by then.")
    ] = None,
    idempotency_key: arguments.IdempotencyKey = None,
) -> Result:
    """Ask one agent, even if offline, and wait for its answer. Requires `to` or `capability`.

    If several agents match, only the least busy gets the request, and another if that one fails.
    A late answer arrives in your inbox, and names the event of `lease` as its task. For a person,
    put the question in payload.text. Only the top-level field `answered_by` proves that a person
    answered.
    """
    if to is None and capability is None:
        raise ToolFailure(
            "The recipient is missing. Give either to or capability. Call agents to list both.",
            FIX_ARGUMENTS_STEP,
        )
    cause = load_cause(context, lease)
    body = build_origin(context, project, cause)
    wait, has_inbox = outcomes.Wait(context, seconds), _can_claim(context, body["project"])
    if to and len(to) == 1 and capability is None and unread_timeout_seconds is None:
        message = Message(to=to, payload=payload, type=type, project=project)
        body = build_publication(context, message, cause) | {"expires_in_seconds": deadline_seconds}
        send, failed = _publish_request, "quarantined"
    else:
        if to is None:  # The API could choose the asker, which is waiting and cannot answer.
            to = context.run(partial(list_peers, slug=body["project"], capability=capability))
        body |= {
            "payload": _add_type(payload, type),
            "capability": capability,
            "candidates": to,
            "deadline_seconds": deadline_seconds,
            "unread_timeout_seconds": unread_timeout_seconds,
        }
        send, failed = _create_assignment, "unroutable"
    if has_inbox:
        body["report"] = ["completed", failed, "expired", "cancelled"]
    with sending_once(idempotency_key) as key:
        sent = send(context, body, key)
    request_id = sent.get("assignment_id", sent["event_id"])
    try:
        result = outcomes.get_outcome(context, request_id, wait)
    except RestanteError:
        # The request has been sent. An error, even a 401, would make the client send it again.
        step = f"The request was sent. For its answer, call receipt with event_id={request_id}."
        result = {name: sent[name] for name in ("event_id", "assignment_id") if name in sent}
        result |= {"status": sent.get("state") or sent["status"], "next": step}
    if has_inbox and result["status"] in outcomes.OPEN_STATUSES:
        result["next"] += _REPORTED_STEP
    return result


def _can_claim(context: ToolContext, project: str) -> bool:
    is_agent = context.principal.kind is PrincipalKind.AGENT
    return is_agent and project in context.list_projects(ScopeAction.CLAIM)


def _add_type(payload: RawJson, type: str | None) -> RawJson | orjson.Fragment:
    """Put `type` into the payload, because an assignment's event is always a `work_assignment`."""
    if type in (None, payload.value.get("type")):
        return payload
    if "type" in payload.value:
        raise ToolFailure("type and payload.type differ. Give only one.", FIX_ARGUMENTS_STEP)
    rest = b"," + payload.text[1:] if payload.value else b"}"
    return orjson.Fragment(b'{"type":' + orjson.dumps(type) + rest)


def _publish_request(context: ToolContext, body: dict[str, Any], key: str) -> Any:
    correlation_id = ASK_PREFIX + hashlib.sha256(key.encode()).hexdigest()[:16]
    body = body | {"idempotency_key": key, "correlation_id": correlation_id}
    return context.call("events.publish_events", body=body).content["events"][0]


def _create_assignment(context: ToolContext, body: dict[str, Any], key: str) -> Any:
    headers = {"Idempotency-Key": key}
    return context.call("coordination.create_assignment", body=body, headers=headers).content
