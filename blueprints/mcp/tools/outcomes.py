"""The tools that give work to another agent, and that wait for what became of it.

The answer to an `ask` exists twice: in the receipt, and as a delivery report in the asker's inbox.
The report makes sure that an idle or offline model gets the answer. A tool that returns the answer
therefore completes the report, so that the model does not get it again.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Annotated, Any

import orjson
from pydantic import Field

from blueprints.api_common.call import ApiResponse
from blueprints.api_common.long_polling import wait_for_outcome
from blueprints.api_common.raw_json import RawJson
from blueprints.mcp.tools import arguments
from blueprints.mcp.tools.arguments import DEFAULT_WAIT_SECONDS, Id, Seconds
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.errors import FIX_ARGUMENTS_STEP, ToolFailure, explain_not_found
from blueprints.mcp.tools.inbox import count_claimable
from blueprints.mcp.tools.publishing import (
    LOOP_STOPPED,
    Message,
    build_origin,
    build_publication,
    load_cause,
    sending_once,
)
from blueprints.mcp.tools.results import Result, build_source
from blueprints.mcp.tools.untrusted import Untrusted
from restante.coordination.routing import list_peers
from restante.errors import InsufficientScope, NotFound, OutcomeUnknown, Overloaded, RestanteError
from restante.ids import Prefix, decode_id
from restante.inbox.leasing.dismiss import dismiss_report
from restante.inbox.publishing.follow_ups import ASK_PREFIX
from restante.inbox.publishing.hops import LOOP_REASON, is_loop_rejection
from restante.inbox.publishing.provenance import WORK_ASSIGNMENT
from restante.models.accounts import PrincipalKind
from restante.permissions.scopes import ScopeAction

_REPORTED_STEP = (
    " Do not ask again. You can also do other work or stop: the answer then arrives in your inbox "
    "as a delivery_report event."
)
OPEN_STATUSES = ("scheduled", "pending", "claimed", "assigned")
_ANSWERED = "The answer is the result in untrusted_content."
_LOOP_STEP = (
    f"{LOOP_STOPPED}Do not ask again, and do not ask another agent. If you needed the answer for an "
    f'event that you hold, call reject with its lease and the reason "{LOOP_REASON}". Do not release it.'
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
    wait, has_inbox = Wait(context, seconds), _can_claim(context, body["project"])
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
        result = get_outcome(context, request_id, wait)
    except RestanteError:
        # The request has been sent. An error, even a 401, would make the client send it again.
        step = f"The request was sent. For its answer, call receipt with event_id={request_id}."
        result = {name: sent[name] for name in ("event_id", "assignment_id") if name in sent}
        result |= {"status": sent.get("state") or sent["status"], "next": step}
    if has_inbox and result["status"] in OPEN_STATUSES:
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


def receipt(context: ToolContext, event_id: Id, seconds: Seconds = 0) -> Result:
    """Get the status, progress, result and last error for an event_id from ask or publish.

    With `seconds`, wait until it is finished.
    """
    found = _find_receipt(context, event_id)
    # An assignment may have moved on to another agent, with a new event.
    is_assigned = found.get("type") == WORK_ASSIGNMENT and found["correlation_id"]
    request_id = found["correlation_id"] if is_assigned else event_id
    return get_outcome(context, request_id, Wait(context, seconds))


def get_outcome(context: ToolContext, request_id: str, wait: Wait) -> Result:
    """Wait for the event or the assignment with this ID, and describe it."""
    get = _get_assignment if decode_id(Prefix.ASSIGNMENT, request_id) else _get_event
    with explain_not_found(
        f"You did not publish an event with the ID {request_id!r}, or it has been deleted."
    ):
        return get(context, request_id, wait)


def _find_receipt(context: ToolContext, event_id: str | None) -> Any:
    """Return an event's receipt, or an empty dictionary if the caller has no such event."""
    with suppress(NotFound):
        if event_id is not None:
            return context.call("events.get_receipt", {"event_id": event_id}).content
    return {}


class Wait:
    """A wait for an outcome, which starts now.

    Two agents that ask each other would both wait in vain. So a wait of more than the default
    length ends early if a new event arrives in the caller's inbox.
    """

    def __init__(self, context: ToolContext, seconds: int) -> None:
        self._context, self._seconds, self._started_at = context, seconds, time.monotonic()
        self._claimable = _count_own_work(context) if seconds > DEFAULT_WAIT_SECONDS else 0

    def run(self, load: Callable[[], ApiResponse[Any]], subject_id: bytes | None) -> Any:
        """Call the endpoint `load` until it has an outcome or the wait ends. Return its content."""
        call = self._context.request

        def load_unless_interrupted() -> ApiResponse[Any]:
            if call.may_wait and _count_own_work(self._context) > self._claimable:
                call.may_wait = False
            return load()

        if not self._seconds or subject_id is None:
            return load().content
        try:
            response = wait_for_outcome(call, load, self._left(DEFAULT_WAIT_SECONDS), subject_id)
            if not call.may_wait and self._seconds > DEFAULT_WAIT_SECONDS:
                projects = call.principal.allowed_projects(ScopeAction.READ)
                response = wait_for_outcome(
                    call,
                    load_unless_interrupted,
                    self._left(self._seconds),
                    subject_id,
                    inbox_project_ids=[project.id for project in projects],
                )
        finally:
            call.may_wait = False
        return response.content

    def _left(self, seconds: int) -> float:
        return self._started_at + min(seconds, self._seconds) - time.monotonic()


def _get_event(context: ToolContext, event_id: str, wait: Wait, /) -> Result:
    path = {"event_id": event_id}
    load = partial(context.call, "events.get_receipt", path)
    found = wait.run(load, decode_id(Prefix.EVENT, event_id))
    if found.get("resumable"):  # The recipient may only be asleep, so the model should wait.
        found |= {"status": "pending", "last_error": None}
    status, is_ask = found["status"], (found["correlation_id"] or "").startswith(ASK_PREFIX)
    if status in OPEN_STATUSES:
        step = _describe_pending(context, event_id)
        if status == "pending" and found["last_error"]:
            step = f"An attempt has failed (see last_error), and a retry will follow. {step}"
    elif found["answered_by"]:
        step = (
            "A person answered. Follow the decision and value of the result in untrusted_content."
        )
    elif status == "completed":
        step = _ANSWERED
    elif status == "quarantined" and _is_loop(found["last_error"]):
        step = _LOOP_STEP
    else:
        step = f"The event is {status} and has no result. Any reason is in untrusted_content."
    if is_ask and status not in OPEN_STATUSES:
        _dismiss_report(context, found["project"], event_id, status)
    facts = ("event_id", "status", "recipient_id", "project", "attempts")
    written = ("type", "correlation_id", "result", "progress", "last_error", "cancel_reason")
    return {
        **{name: found[name] for name in facts},
        **{name: found[name] for name in ("expiry_reason", "answered_by") if found[name]},
        "untrusted_content": Untrusted.of(
            {name: found[name] for name in written},
            author=f"agent {found['recipient_id']}",
            source=build_source("receipt", path),
        ),
        "next": step,
    }


def _get_assignment(context: ToolContext, assignment_id: str, wait: Wait, /) -> Result:
    load = partial(context.call, "coordination.get_assignment", {"assignment_id": assignment_id})
    found = wait.run(load, decode_id(Prefix.ASSIGNMENT, assignment_id))
    state, event_id = found["state"], found["event_id"]
    latest = _find_receipt(context, event_id)
    if state != "assigned" and event_id is not None:
        _dismiss_report(context, found["project"], event_id, state)
    if state == "assigned":
        step = _describe_pending(context, event_id)
    elif state == "completed":
        step = _ANSWERED
    elif state == "unroutable" and found["reason"] == LOOP_REASON:
        step = _LOOP_STEP
    elif found["agent_id"] is None:
        step = "No agent can take this assignment. Call agents to see who has which capability."
    else:
        step = f"The assignment is {state} and has no result. See reason in untrusted_content."
    return {
        "assignment_id": assignment_id,
        "status": state,
        "recipient_id": found["agent_id"],
        **{name: found[name] for name in ("event_id", "project")},
        "untrusted_content": Untrusted.of(
            {name: found[name] for name in ("result", "reason")}
            | {name: latest.get(name) for name in ("progress", "last_error")},
            author="the agents of this assignment",
            source=build_source("receipt", {"event_id": assignment_id}),
        ),
        "next": step,
    }


def _describe_pending(context: ToolContext, event_id: str) -> str:
    """Return the next step while there is no answer."""
    step = f"There is no answer yet. To wait, call receipt with event_id={event_id} and seconds."
    if claimable := _count_own_work(context):
        step += (
            f" But first call claim, because your own inbox has {claimable} waiting. The other "
            "agent may need your answer before it can give its own."
        )
    return step


def _is_loop(error: dict[str, Any]) -> bool:
    """Return whether the loop limit stopped an event, or a question that its agent then asked."""
    return error["quarantine_reason"] == LOOP_REASON or is_loop_rejection(
        error["code"], error["message"]
    )


def _count_own_work(context: ToolContext) -> int:
    """Return the number of claimable events, or 0 if the caller cannot count them."""
    if context.principal.kind is not PrincipalKind.AGENT:
        return 0
    try:
        return count_claimable(context)
    except RestanteError:  # The count is only a hint, and the call may already have sent a request.
        return 0


def _dismiss_report(context: ToolContext, project: str, event_id: str, status: str) -> None:
    """Complete the report of an outcome, unless the client has gone and cannot get the result."""
    if context.request.is_client_gone():
        return
    # The result must be returned even if this fails.
    with suppress(InsufficientScope, Overloaded, OutcomeUnknown):
        context.run(partial(dismiss_report, project=project, event_id=event_id, status=status))
