"""The tools that claim events and keep their leases."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Annotated, Any

from pydantic import Field

from blueprints.api_common.auth import own_agent
from blueprints.api_common.call import ApiResponse
from blueprints.api_common.long_polling import long_poll
from blueprints.mcp.tools import leases
from blueprints.mcp.tools.arguments import JsonObject, LeaseHandle, Seconds
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.errors import ToolFailure
from blueprints.mcp.tools.results import Result
from restante.errors import StaleClaim
from restante.permissions.scopes import ScopeAction

MAX_LEASES = 10
"""The number of leases in one result."""
_NOTHING_CLAIMED = {
    None: leases.WAIT_STEP,
    "paused": "This agent is paused. Finish any leases that you hold, then stop and tell your user.",
    "in_flight": "This agent holds its maximum number of events. Call held and end those leases.",
    "throttled": "This agent has reached its limit of claims per hour. No event is lost. You can "
    "claim again within an hour. Finish any leases that you hold, then stop and tell your user.",
}


def count_claimable(context: ToolContext) -> int:
    """Return the number of claimable events."""
    query = {"projects": ",".join(context.options.project) or None}
    claimable: int = context.call("agents.get_inbox_stats", query=query).content["claimable"]
    return claimable


def claim(
    context: ToolContext,
    limit: Annotated[int, Field(ge=1, le=MAX_LEASES)] = 1,
    seconds: Seconds = 0,
) -> Result:
    """Take events from your inbox. With `seconds`, wait for one to arrive.

    Each event has a `lease`, which you must end with ack, release or reject.
    """
    attempt, access = partial(_try_claim, context, limit), own_agent(ScopeAction.CLAIM)
    response = long_poll(context.request, attempt, seconds, access=access) if seconds else attempt()
    claimed = response.content
    events = [leases.parse_event(event) for event in claimed["events"]]
    context.leases |= {str(leases.Lease.of(event)): True for event in events}
    reason = claimed.get("reason")
    return {
        "leases": leases.describe_leases(context, events),
        "claimable": claimed["claimable"],
        **({"reason": reason} if reason else {}),
        "next": leases.choose_next_step(events) if events else _NOTHING_CLAIMED[reason],
    }


def _try_claim(context: ToolContext, limit: int) -> ApiResponse[Any]:
    options = context.options
    if options.max_held is not None:
        handles = [
            str(leases.Lease.of(event)) for event in islice(_iter_held(context), options.max_held)
        ]
        if len(handles) == options.max_held:
            raise ToolFailure(
                f"You already hold {len(handles)} leases, which is the limit.",
                f"End one of them with ack, release or reject: {', '.join(handles[:MAX_LEASES])}.",
            )
        limit = min(limit, options.max_held - len(handles))
    body = {
        "limit": limit,
        "lease_seconds": options.lease_seconds,
        "consumer": context.consumer,
        "claim_id": options.claim_id,
        "resumable": options.claim_id is not None,
        "projects": options.project or None,
        "wait_seconds": 1,  # This does not wait here, but claims nothing if the client has left.
    }
    return context.call("agents.claim_events", body=body)


def held(context: ToolContext) -> Result:
    """List the leases that you hold, with their events."""
    return list_held(context, after=None)


def list_held(context: ToolContext, *, after: tuple[int, int] | None) -> Result:
    """List the caller's leases that follow a position in claim order."""
    events = []
    for listed in _iter_held(context):
        if after is None or leases.get_position(listed) > after:
            # The list does not say whether the sender has cancelled an event.
            with suppress(StaleClaim):
                events.append(leases.load_event(context, str(leases.Lease.of(listed))))
        if len(events) > MAX_LEASES:
            break
    return {
        "leases": leases.describe_leases(
            context, events[:MAX_LEASES], has_more=len(events) > MAX_LEASES
        ),
        "next": leases.choose_next_step(events) if events else "You hold no leases. Call claim.",
    }


def _iter_held(context: ToolContext) -> Iterator[leases.Event]:
    query: dict[str, Any] = {"consumer": context.consumer, "limit": MAX_LEASES + 1}
    while True:
        page = context.call("agents.list_claims", query=query).content
        yield from map(leases.parse_event, page["events"])
        if page["next_page_token"] is None:
            return
        query |= {"page_token": page["next_page_token"], "limit": 100}


def read_lease(context: ToolContext, handle: str) -> Result:
    """Describe one lease again, for `read_more`."""
    event = leases.load_event(context, handle)
    return leases.describe_lease(context, event) | {"next": leases.choose_next_step([event])}


def renew(
    context: ToolContext,
    lease: LeaseHandle,
    progress: Annotated[
        JsonObject | None, Field(description="At most 4 KiB, for the sender and the next attempt.")
    ] = None,
) -> Result:
    """Extend a lease, report progress and learn whether the sender has cancelled the event.

    During long work, call this at least every 10 minutes, or you may lose the lease.
    """
    with leases.using_lease(context, lease) as (event_id, generation):
        body = {
            "claim_generation": generation,
            "lease_seconds": context.options.lease_seconds,
            "progress": progress,
        }
        renewed = context.call("agents.renew_event", {"event_id": event_id}, body=body).content
    if renewed["cancel_requested"]:
        step = "The sender has cancelled this event. Call release, or ack if the work is done."
    elif renewed["deadline_passed"]:
        step = "The event's deadline has passed. Finish now if the work is still useful."
    else:
        step = "Continue working."
    return {
        "lease": lease,
        "event_id": event_id,
        "cancel_requested": bool(renewed["cancel_requested"]),
        "deadline_passed": renewed["deadline_passed"],
        "next": step,
    }
