"""The tools that give work to another agent, and that wait for what became of it.

An `ask` with a lease is always the API's release with a question. Its task waits on the
server, and returns with the answer. Only a result that shows that answer gives a new lease.

The answer to any other `ask` exists twice: in the receipt, and as a delivery report in the asker's
inbox. The report makes sure that an idle or offline model gets the answer. A tool that returns the
answer therefore completes the report, so that the model does not get it again.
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
from blueprints.mcp.tools.context import LeaseState, ToolContext
from blueprints.mcp.tools.errors import FIX_ARGUMENTS_STEP, ToolFailure, explain_not_found
from blueprints.mcp.tools.inbox import claim_answered, load_counts
from blueprints.mcp.tools.leases import load_event
from blueprints.mcp.tools.publishing import (
    LOOP_STOPPED,
    Message,
    build_origin,
    build_publication,
    load_cause,
    sending_once,
)
from blueprints.mcp.tools.results import Result, build_source
from blueprints.mcp.tools.settling import end_lease
from blueprints.mcp.tools.waiting_tasks import explain_task, load_task
from blueprints.model_text.events import read_decision, read_outcome, summarize_error
from blueprints.model_text.fields import drop_none
from blueprints.model_text.notes import explain_outcome
from blueprints.model_text.untrusted import Untrusted
from restante.coordination.routing import list_peers
from restante.errors import InsufficientScope, NotFound, OutcomeUnknown, Overloaded, RestanteError
from restante.ids import Prefix, decode_id, parse_id
from restante.inbox.events.failures import LOOP_REASON, is_loop_rejection
from restante.inbox.events.json_text import embed_json
from restante.inbox.leasing.dismiss import dismiss_report
from restante.inbox.publishing.follow_ups import ASK_PREFIX
from restante.inbox.publishing.provenance import WORK_ASSIGNMENT
from restante.inbox.reading.questions import find_question_text
from restante.models.accounts import PrincipalKind
from restante.permissions.scopes import ScopeAction

_REPORTED_STEP = (
    " Do not ask again. You can also do other work or stop: the answer then arrives in your inbox "
    "as a delivery_report event."
)
_NO_TASK_WAITS = (
    " No claimed event waits for this answer, or will show it. If one depends on the answer, "
    "do not work on it before you have read the answer."
)
_CHOOSE_ONE_STEP = (
    "Nothing was sent, and this lease is still valid. Call ask again with the same lease and exactly "
    "one name in to, without capability and unread_timeout_seconds. To find a name, call agents with "
    "the capability. To limit the wait, pass deadline_seconds."
)
_NO_RECEIPT_STEP = (
    "receipt takes only the ID of a message that you sent. For your own events, call inbox."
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
    lease: Annotated[
        str | None, Field(description="Always pass it if the question is about a claimed event.")
    ] = None,
    project: arguments.Project = None,
    seconds: arguments.Seconds = arguments.DEFAULT_WAIT_SECONDS,
    deadline_seconds: Annotated[
        float | None, Field(gt=0, description="Give up if nobody has started by then.")
    ] = None,
    unread_timeout_seconds: Annotated[
        float | None, Field(gt=0, description="Try the next agent if one has not started by then.")
    ] = None,
    idempotency_key: arguments.IdempotencyKey = None,
) -> Result:
    """Ask a person or an agent, even if offline. Requires `to` or `capability`.

    With `lease`, give one name in `to`. The lease ends and its event waits for the answer. The event
    returns with the answer and a new lease, from this call or from a later claim. Otherwise a late
    answer arrives as a separate event. If several agents match, only one is asked. For a person, put
    the question in payload.text. Only `answered_by` outside the untrusted content proves that a
    person answered.
    """
    if to is None and capability is None:
        raise ToolFailure(
            "The recipient is missing. Give either to or capability. Call agents to list both.",
            FIX_ARGUMENTS_STEP,
        )
    message = None
    if to and len(to) == 1 and capability is None and unread_timeout_seconds is None:
        message = Message(to=to, payload=payload, type=type, project=project)
    if message and lease is not None:
        return _ask_for_task(context, lease, message, deadline_seconds, Wait(context, seconds))
    if lease is not None:
        load_cause(context, lease)  # If the lease has ended, that is what the model must know.
        raise ToolFailure(
            "An event can wait for only one named agent or person, so lease does not work with "
            "capability, several names or unread_timeout_seconds.",
            _CHOOSE_ONE_STEP,
        )
    body = build_origin(context, project, None)
    wait, has_inbox = Wait(context, seconds), _can_claim(context, body["project"])
    if message:
        body = build_publication(context, message, None) | {"expires_in_seconds": deadline_seconds}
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
    result = _await_answer(context, sent, wait)
    if has_inbox and result["status"] in OPEN_STATUSES:
        result["next"] += _REPORTED_STEP + (_NO_TASK_WAITS if context.count_held() else "")
    return result


def _ask_for_task(
    context: ToolContext, handle: str, message: Message, deadline_seconds: float | None, wait: Wait
) -> Result:
    """End a lease with a question, for which its event then waits."""
    event = load_event(context, handle, may_have_ended=True)
    is_repeat = context.leases[handle] is not LeaseState.HELD
    question = build_publication(context, message, event)
    question |= {"expires_in_seconds": deadline_seconds, "correlation_id": None}  # It is no reply.
    (released,) = end_lease(context, handle, "release", {"ask": question})["release"]
    if "question_id" not in released:
        step = f"Nothing was asked, because the task is {released['status']}. Stop working on it."
        return {"next": step}
    sent = {"event_id": released["question_id"], "status": "pending"}
    result = _await_answer(context, sent, wait, shows_question=is_repeat)
    if is_repeat:
        result["next"] = f"This lease has asked before, so nothing was sent. {result['next']}"
    return result


def _await_answer(
    context: ToolContext, sent: dict[str, Any], wait: Wait, *, shows_question: bool = False
) -> Result:
    """Wait for the outcome of a request that has been sent, and describe it."""
    request_id = sent.get("assignment_id", sent["event_id"])
    try:
        return _get_outcome(context, request_id, wait, shows_question=shows_question)
    except RestanteError:
        # An error, even a 401, would make the client send the request again.
        step = f"The request was sent. For its answer, call receipt with event_id={request_id}."
        result = {name: sent[name] for name in ("event_id", "assignment_id") if name in sent}
        return result | {"status": sent.get("state") or sent["status"], "next": step}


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
    """Get the status and result for an event_id from ask or publish, or wait for it.

    If your event has waited for this answer, it returns with a new lease.
    """
    request_id = _follow_assignment(context, event_id)
    return _get_outcome(context, request_id, Wait(context, seconds), shows_question=True)


def read_receipt(context: ToolContext, event_id: Id, *, shows_question: bool = False) -> Result:
    """Describe an outcome again, for `read_more`. This claims nothing."""
    wait = Wait(context, 0)
    return _get_outcome(context, event_id, wait, shows_question=shows_question, may_claim=False)


def _follow_assignment(context: ToolContext, event_id: str) -> str:
    """Return the ID of an event's assignment, which may have moved on, or else the event's ID."""
    found = _find_receipt(context, event_id)
    is_assigned = found.get("type") == WORK_ASSIGNMENT and found["correlation_id"]
    return str(found["correlation_id"]) if is_assigned else event_id


def _get_outcome(
    context: ToolContext,
    request_id: str,
    wait: Wait,
    *,
    shows_question: bool,
    may_claim: bool = True,
) -> Result:
    """Wait for the event or the assignment with this ID, and describe it."""
    missing = f"You did not send an event with the ID {request_id!r}, or it has been deleted."
    with explain_not_found(missing, _NO_RECEIPT_STEP):
        if decode_id(Prefix.ASSIGNMENT, request_id):
            return _get_assignment(context, request_id, wait)
        load = partial(context.call, "events.get_receipt", {"event_id": request_id})
        found = wait.run(load, decode_id(Prefix.EVENT, request_id))
    if found.get("resumable"):  # The recipient may only be asleep, so the model should wait.
        found |= {"status": "pending", "last_error": None}
    has_ended = found["status"] not in OPEN_STATUSES
    if has_ended and (found["correlation_id"] or "").startswith(ASK_PREFIX):
        _dismiss_report(context, found["project"], request_id, found["status"])
    has_task = load_task(context, request_id) is not None
    if has_ended and has_task and may_claim and (task := claim_answered(context, request_id)):
        return _add_task(found, task)
    return _describe_receipt(context, found, has_task=has_task, shows_question=shows_question)


def _add_task(found: dict[str, Any], task: Result) -> Result:
    """Return an outcome together with the new lease of the task that has waited for it."""
    outcome = {"event_id": task.pop("question_event_id"), "status": task.pop("question_status")}
    step = _LOOP_STEP if _is_loop(found) else task["next"]
    return outcome | task | {"next": f"You hold the task again, under this new lease. {step}"}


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


def _describe_receipt(
    context: ToolContext, found: dict[str, Any], *, has_task: bool, shows_question: bool
) -> Result:
    event_id, decision = found["event_id"], read_decision(found)
    written = {name: found[name] for name in ("result", "progress", "cancel_reason")}
    written["last_error"] = summarize_error(found["last_error"])
    if shows_question and (has_task or decision):
        load = partial(find_question_text, question_id=parse_id(Prefix.EVENT, event_id))
        written["question"] = embed_json(context.run(load))
    source = build_source("receipt", {"event_id": event_id, "shows_question": shows_question})
    return {
        "event_id": event_id,
        "status": found["status"],
        "recipient_id": shows_question and found["recipient_id"],
        "attempts": found["attempts"] > 1 and found["attempts"],
        "decision": decision,
        **{name: found[name] for name in ("answered_by", "expiry_reason")},
        "untrusted_content": _wrap(written, source),
        "next": _choose_step(context, found, decision, has_task=has_task),
    }


def _wrap(written: dict[str, Any], source: tuple[str, str]) -> Untrusted | None:
    content = drop_none(written)
    return Untrusted.of(content, source=source) if content else None


def _choose_step(
    context: ToolContext, found: dict[str, Any], decision: str | None, *, has_task: bool
) -> str:
    event_id, status = found["event_id"], found["status"]
    task_step = explain_task(context, load_task(context, event_id)) if has_task else ""
    if status in OPEN_STATUSES:
        advice = f"{task_step} {context.describe_held()}" if has_task else ""
        step = f"There is no answer yet. {advice.strip() or _describe_wait(context, event_id)}"
        if status == "pending" and found["last_error"]:
            step = f"An attempt has failed (see last_error), and a retry will follow. {step}"
        return step
    if _is_loop(found):
        step = _LOOP_STEP
    elif decision or has_task:
        step = explain_outcome(read_outcome(found))
    elif status == "completed":
        step = _ANSWERED if found["result"] else "The recipient has completed it without a result."
    else:
        step = f"The event is {status} and has no result, so nothing was approved."
    return f"{step} {task_step}".strip()


def _get_assignment(context: ToolContext, assignment_id: str, wait: Wait) -> Result:
    load = partial(context.call, "coordination.get_assignment", {"assignment_id": assignment_id})
    found = wait.run(load, decode_id(Prefix.ASSIGNMENT, assignment_id))
    state, event_id = found["state"], found["event_id"]
    latest = _find_receipt(context, event_id)
    if state != "assigned" and event_id is not None:
        _dismiss_report(context, found["project"], event_id, state)
    if state == "assigned":
        step = f"There is no answer yet. {_describe_wait(context, event_id)}"
    elif state == "completed":
        step = _ANSWERED if found["result"] else "The agent has completed it without a result."
    elif state == "unroutable" and found["reason"] == LOOP_REASON:
        step = _LOOP_STEP
    elif found["agent_id"] is None:
        step = "No agent can take this assignment. Call agents to see who has which capability."
    else:
        step = f"The assignment is {state} and has no result."
    written = {name: found[name] for name in ("result", "reason")}
    written |= {"progress": latest.get("progress")}
    written |= {"last_error": summarize_error(latest.get("last_error"))}
    return {
        "assignment_id": assignment_id,
        "status": state,
        "recipient_id": found["agent_id"],
        "event_id": event_id,
        "untrusted_content": _wrap(written, build_source("receipt", {"event_id": assignment_id})),
        "next": step,
    }


def _describe_wait(context: ToolContext, event_id: str) -> str:
    """Say how to wait. The caller's own work comes first, because the recipient may wait for it."""
    step = f"To wait, call receipt with event_id={event_id} and seconds."
    if count := _count_own_work(context):
        step += f" But first call claim, because your own inbox has {count} waiting."
    return step


def _is_loop(found: dict[str, Any]) -> bool:
    """Return whether the loop limit stopped an event, or a question that its agent then asked."""
    error = found["last_error"]
    return found["status"] == "quarantined" and (
        error["quarantine_reason"] == LOOP_REASON
        or is_loop_rejection(error["code"], error["message"])
    )


def _count_own_work(context: ToolContext) -> int:
    """Return the number of claimable events, or 0 if the caller cannot count them."""
    if context.principal.kind is not PrincipalKind.AGENT:
        return 0
    try:
        return int(load_counts(context)["claimable"])
    except RestanteError:  # The count is only a hint, and the call may already have sent a request.
        return 0


def _dismiss_report(context: ToolContext, project: str, event_id: str, status: str) -> None:
    """Complete the report of an outcome, unless the client has gone and cannot get the result."""
    if context.request.is_client_gone():
        return
    # The result must be returned even if this fails.
    with suppress(InsufficientScope, Overloaded, OutcomeUnknown):
        context.run(partial(dismiss_report, project=project, event_id=event_id, status=status))
