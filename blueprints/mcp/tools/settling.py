"""The tools that end a lease.

Each runs as a turn whose idempotency key is derived from the lease. A repeated call therefore gets
the first call's result from any process, and a different call for the same lease is an error.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, Any, Literal

from orjson import Fragment
from pydantic import Field

from blueprints.mcp.tools import arguments, errors
from blueprints.mcp.tools.context import LeaseState, ToolContext
from blueprints.mcp.tools.leases import load_event, using_lease
from blueprints.mcp.tools.publishing import Message, build_publication, explain_loop
from blueprints.mcp.tools.results import Result
from blueprints.model_text.fields import format_count
from restante.errors import IdempotencyKeyReused, StaleClaim, TurnConflict, VersionConflict
from restante.inbox.events.error_text import shorten_error
from restante.inbox.events.failures import MAX_MESSAGE_LENGTH

MAX_TURN_ITEMS = 100
"""The number of events, and of memory keys, that one result can list."""
CLAIM_NEXT_STEP = "Call claim for the next event."
_NULL = Fragment(b"null")


class Memory(arguments.Arguments):
    """A write to the agent's memory."""

    key: arguments.MemoryKey
    value: arguments.MemoryValue = None
    project: arguments.Project = None
    if_version: arguments.Version = None


def ack(
    context: ToolContext,
    *,
    lease: str | None = None,
    leases: Annotated[
        list[str] | None,
        Field(
            min_length=1,
            max_length=arguments.MAX_LEASES,
            description="Instead of lease: several events that need no result.",
        ),
    ] = None,
    result: arguments.JsonValue | None = None,
    publish: Annotated[list[Message] | None, Field(max_length=MAX_TURN_ITEMS)] = None,
    memory: Annotated[list[Memory] | None, Field(max_length=MAX_TURN_ITEMS)] = None,
) -> Result:
    """Complete an event and end its lease. Put your answer to the sender in `result`.

    `publish` sends messages to agents and `memory` saves keys, all in the same transaction.
    """
    if leases and not (lease or result or publish or memory):
        return _ack_each(context, leases)
    if leases or lease is None:
        raise errors.ToolFailure(
            "Give either lease, or only leases. A result, publish or memory needs one lease.",
            errors.FIX_ARGUMENTS_STEP,
        )
    messages, writes = publish or [], memory or []
    if (count := sum(len(message.to) for message in messages)) > MAX_TURN_ITEMS:
        raise errors.ToolFailure(
            f"The call would publish {count} events, and the limit is {MAX_TURN_ITEMS}.",
            errors.FIX_ARGUMENTS_STEP,
        )
    parts = {}
    if messages or writes:
        event = load_event(context, lease, may_have_ended=True)  # This call may be a repeat.
        parts["publish"] = [build_publication(context, message, event) for message in messages]
        parts["memory"] = [
            dict(write)
            | {"project": write.project or event["project"], "value": write.value or _NULL}
            for write in writes
        ]
    return _settle(context, lease, "ack", {"result": result}, **parts)


def _ack_each(context: ToolContext, handles: Sequence[str]) -> Result:
    """Complete events one at a time, so that a lost lease does not hold back the others."""
    completed, failed = [], []
    for handle in dict.fromkeys(handles):
        try:
            end_lease(context, handle, "ack", {"result": None})
        except StaleClaim as error:
            failure = errors.ToolFailure(errors.describe_error(error), errors.LEASE_LOST_STEP)
        except errors.ToolFailure as error:
            failure = error
        else:
            completed.append(handle)
            continue
        failed.append({"lease": errors.quote(handle, 100)} | failure.to_result())
    result = {"completed": completed, "failed": failed, "next": _choose_step(context)}
    if completed:
        return result
    return {"error": f"None of the {format_count(len(failed), 'lease')} was completed."} | result


def release(
    context: ToolContext,
    lease: str,
    delay_seconds: arguments.Delay = None,
    error: str | None = None,
    outcome: Annotated[
        Literal["none", "unknown", "failed"],
        Field(description="With error. none: nothing was changed. unknown: something may have."),
    ] = "failed",
) -> Result:
    """Return an event to your inbox for a retry. With `error`, the attempt counts as failed."""
    failure = None
    if error is not None:
        message = shorten_error(error, MAX_MESSAGE_LENGTH)
        failure = {"code": "model", "message": message, "outcome": outcome}
    return _settle(context, lease, "release", {"delay_seconds": delay_seconds, "error": failure})


def reject(
    context: ToolContext,
    lease: str,
    reason: Annotated[str, Field(min_length=1, max_length=1000)],
) -> Result:
    """Move an event that cannot or should not be handled to quarantine. The sender sees `reason`."""
    return _settle(context, lease, "reject", {"reason": reason})


def _settle(
    context: ToolContext, handle: str, action: str, fields: dict[str, Any], **parts: Any
) -> Result:
    turned = end_lease(context, handle, action, fields, **parts)
    return {
        "status": turned[action][0]["status"],
        "published": [event["event_id"] for event in turned["publish"]],
        "versions": [entry["version"] for entry in turned["memory"]],
        "next": explain_loop(turned["publish"]) + _choose_step(context),
    }


def _choose_step(context: ToolContext) -> str:
    held = context.describe_held()
    return f"{held} When yours are done, call claim." if held else CLAIM_NEXT_STEP


def end_lease(
    context: ToolContext, handle: str, action: str, fields: dict[str, Any], **parts: Any
) -> dict[str, Any]:
    """Settle a lease with `action` and its `fields`, together with the turn's other `parts`.

    Returns:
        The API's response to the turn.
    """
    with using_lease(context, handle) as lease:
        try:
            turned: dict[str, Any] = context.call(
                "agents.commit_turn",
                body={action: [lease._asdict() | fields], **parts},
                headers={"Idempotency-Key": f"mcp-lease:{lease}"},
            ).content
        except IdempotencyKeyReused:
            with suppress(StaleClaim):  # After a question, this says what the task waits for.
                load_event(context, handle)
            context.leases[handle] = LeaseState.ENDED
            raise errors.ToolFailure(
                f"You already ended {lease} with a different call.", errors.LEASE_LOST_STEP
            ) from None
        except TurnConflict as conflict:
            part, _, error = conflict.failures[0]
            if part == action:
                raise error from None
            raise _explain_conflict(conflict, parts["memory"]) from None
    context.leases[handle] = LeaseState.ENDED
    return turned


def _explain_conflict(
    conflict: TurnConflict, writes: Sequence[dict[str, Any]]
) -> errors.ToolFailure:
    texts = []
    for part, index, error in conflict.failures:
        text = errors.describe_error(error)
        if isinstance(error, VersionConflict):
            write = writes[index]
            text = errors.describe_version_conflict(error, write["key"], write["if_version"])
        texts.append(f"{part}[{index}]: {text}")
    return errors.ToolFailure(" ".join(texts), errors.ACK_STEP)
