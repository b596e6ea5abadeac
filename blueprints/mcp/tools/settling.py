"""The tools that end a lease.

Each runs as a turn whose idempotency key is derived from the lease. A repeated call therefore gets
the first call's result from any process, and a different call for the same lease is an error.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, Literal

from pydantic import Field

from blueprints.mcp.tools import arguments, errors
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.leases import load_event, using_lease
from blueprints.mcp.tools.publishing import Message, build_publication, explain_loop
from blueprints.mcp.tools.results import Result
from restante.errors import IdempotencyKeyReused, TurnConflict, VersionConflict
from restante.inbox.error_text import shorten_error
from restante.inbox.failures import MAX_MESSAGE_LENGTH

MAX_TURN_ITEMS = 100
"""The number of events, and of memory keys, that one result can list."""
CLAIM_NEXT_STEP = "Call claim for the next event."

EventResult = Annotated[
    arguments.JsonValue | None,
    Field(description="Any JSON value, at most 256 KiB by default. The sender receives it."),
]
ErrorText = Annotated[
    str | None,
    Field(
        description="A description of the failure. With this argument, the attempt counts as "
        "failed. After too many failed attempts, the event moves to quarantine."
    ),
]
Reason = Annotated[str, Field(min_length=1, max_length=1000)]


class Memory(arguments.Arguments):
    """A write to your memory. A `value` of null deletes the key."""

    key: arguments.MemoryKey
    value: arguments.JsonValue
    project: arguments.Project = None
    if_version: arguments.Version = None


class ReleaseOptions(arguments.Arguments):
    """Release the event instead of completing it."""

    delay_seconds: arguments.Delay = None
    error: ErrorText = None


def ack(context: ToolContext, lease: arguments.LeaseHandle, result: EventResult = None) -> Result:
    """Complete an event, with an optional result for its sender. It is not delivered again."""
    return _settle(context, lease, "ack", {"result": result})


def release(
    context: ToolContext,
    lease: arguments.LeaseHandle,
    delay_seconds: arguments.Delay = None,
    error: ErrorText = None,
    outcome: Annotated[
        Literal["none", "unknown", "failed"],
        Field(
            description="The side effects of the failed attempt. Used only with error. none: it "
            "changed nothing. unknown: it may have changed something. failed: the work was "
            "attempted and is known to have failed."
        ),
    ] = "failed",
) -> Result:
    """Return an event to the inbox to be tried again. The attempt counts only if you pass `error`."""
    return _settle(context, lease, "release", _build_release(delay_seconds, error, outcome))


def reject(
    context: ToolContext,
    lease: arguments.LeaseHandle,
    reason: Annotated[Reason, Field(description="The operator and the sender can read this.")],
) -> Result:
    """Reject an event that cannot or should not be handled. It moves to quarantine for review."""
    return _settle(context, lease, "reject", {"reason": reason})


def turn(
    context: ToolContext,
    lease: arguments.LeaseHandle,
    result: EventResult = None,
    publish: Annotated[list[Message] | None, Field(max_length=MAX_TURN_ITEMS)] = None,
    memory: Annotated[list[Memory] | None, Field(max_length=MAX_TURN_ITEMS)] = None,
    release: ReleaseOptions | None = None,
    reject: Annotated[
        Reason | None, Field(description="Reject the event, with this reason.")
    ] = None,
) -> Result:
    """End a lease, send messages and write memory in one transaction.

    The event is completed with `result`, unless you give `release` or `reject`.
    """
    if sum(end is not None for end in (result, release, reject)) > 1:
        raise errors.ToolFailure(
            "A turn accepts only one of result, release and reject.", "Call turn with one of them."
        )
    messages, writes = publish or [], memory or []
    if (count := sum(len(message.recipients or ()) or 1 for message in messages)) > MAX_TURN_ITEMS:
        raise errors.ToolFailure(
            f"The turn would publish {count} events, and the limit is {MAX_TURN_ITEMS}.",
            errors.FIX_ARGUMENTS_STEP,
        )
    parts = {}
    if messages or writes:
        event = load_event(context, lease, may_have_ended=True)  # This call may be a repeat.
        parts["publish"] = [build_publication(context, message, event) for message in messages]
        parts["memory"] = [
            dict(write) | {"project": write.project or event["project"]} for write in writes
        ]
    if release is not None:
        verb, fields = "release", _build_release(release.delay_seconds, release.error, "failed")
    elif reject is not None:
        verb, fields = "reject", {"reason": reject}
    else:
        verb, fields = "ack", {"result": result}
    turned = _take_turn(context, lease, verb, fields, parts)
    return {
        "event_id": turned[verb][0]["event_id"],
        "status": turned[verb][0]["status"],
        "published": [event["event_id"] for event in turned["publish"]],
        "versions": [entry["version"] for entry in turned["memory"]],
        "next": explain_loop(turned["publish"]) + CLAIM_NEXT_STEP,
    }


def _build_release(delay_seconds: float | None, error: str | None, outcome: str) -> dict[str, Any]:
    failure = None
    if error is not None:
        message = shorten_error(error, MAX_MESSAGE_LENGTH)
        failure = {"code": "model", "message": message, "outcome": outcome}
    return {"delay_seconds": delay_seconds, "error": failure}


def _settle(context: ToolContext, handle: str, verb: str, fields: dict[str, Any]) -> Result:
    (ended,) = _take_turn(context, handle, verb, fields, {})[verb]
    return {"event_id": ended["event_id"], "status": ended["status"], "next": CLAIM_NEXT_STEP}


def _take_turn(
    context: ToolContext, handle: str, verb: str, fields: dict[str, Any], parts: dict[str, Any]
) -> dict[str, Any]:
    """Settle a lease with `verb` and its `fields`, together with the turn's other `parts`."""
    with using_lease(context, handle) as lease:
        try:
            turned: dict[str, Any] = context.call(
                "agents.commit_turn",
                body={verb: [lease._asdict() | fields], **parts},
                headers={"Idempotency-Key": f"mcp-lease:{lease}"},
            ).content
        except IdempotencyKeyReused:
            context.leases[handle] = False
            raise errors.ToolFailure(
                f"You already ended {lease} with a different call.", errors.LEASE_LOST_STEP
            ) from None
        except TurnConflict as conflict:
            part, _, error = conflict.failures[0]
            if part == verb:
                raise error from None
            raise _explain_conflict(conflict, parts["memory"]) from None
    context.leases[handle] = False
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
    return errors.ToolFailure(
        f"No part of the turn was applied. {' '.join(texts)}", errors.TURN_STEP
    )
