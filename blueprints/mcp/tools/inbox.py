"""The tools that claim events and keep their leases."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Annotated, Any

from pydantic import Field

from blueprints.api_common.auth import own_agent
from blueprints.api_common.call import ApiResponse
from blueprints.api_common.long_polling import long_poll
from blueprints.mcp.tools import leases
from blueprints.mcp.tools.arguments import MAX_LEASES, JsonObject, Seconds
from blueprints.mcp.tools.context import ONLY_OWN_LEASES, LeaseState, ToolContext
from blueprints.mcp.tools.errors import ToolFailure
from blueprints.mcp.tools.results import Result
from blueprints.model_text.events import Event, format_lease, parse_event
from blueprints.model_text.fields import format_count
from blueprints.model_text.notes import advise
from restante.errors import InsufficientScope
from restante.inbox.leasing.live_claims import count_live_claims
from restante.permissions.scopes import ScopeAction

REASONS = {
    "paused": "An operator has paused this agent, so it cannot claim. Tell your user.",
    "in_flight": "This agent's workers hold its maximum number of events. Claim again when one of "
    "their leases has ended.",
    "throttled": "This agent has reached its limit of claims per hour. No event is lost, and you "
    "can claim again within an hour. Tell your user.",
}
"""What to tell a model for each `reason` of a claim."""


def load_counts(context: ToolContext) -> dict[str, Any]:
    """Return the numbers of the inbox's events by status. Raises InsufficientScope."""
    query = {"projects": ",".join(context.options.project) or None}
    counts: dict[str, Any] = context.call("agents.get_inbox_stats", query=query).content
    return counts


def claim(
    context: ToolContext,
    limit: Annotated[int, Field(ge=1, le=MAX_LEASES)] = 1,
    seconds: Seconds = 0,
) -> Result:
    """Take the next events from your inbox. End each `lease` with ack, ask, release or reject."""
    attempt, access = partial(_try_claim, context, limit), own_agent(ScopeAction.CLAIM)
    response = long_poll(context.request, attempt, seconds, access=access) if seconds else attempt()
    claimed = response.content
    if not (events := _record_leases(context, claimed)):
        step = f"{_explain_no_events(context, response)} {context.describe_held()}"
        return {"reason": claimed.get("reason"), "next": step.strip()}
    result = _describe_leases(context, events)
    result["next"] = f"{result['next']} {context.describe_held(besides=len(events))}".strip()
    return result | {"claimable": claimed["claimable"]}


def claim_answered(context: ToolContext, question_id: str) -> Result | None:
    """Claim and describe the task that has waited for a question, or return None if that fails."""
    options = context.options
    # A proxy passes a claim ID if it will renew the lease. Without one, the lease would run out.
    is_proxy = options.max_held is not None
    if context.request.is_client_gone() or (is_proxy and options.claim_id is None):
        return None
    if options.max_held is not None and context.count_held() >= options.max_held:
        return None
    body = _build_claim(context) | {"answer_to": question_id}
    try:
        claimed = context.call("agents.claim_events", body=body).content
    except InsufficientScope:
        return None
    events = _record_leases(context, claimed)
    return _describe_lease(context, events[0]) if events else None


def _build_claim(context: ToolContext) -> dict[str, Any]:
    options = context.options
    return {
        "lease_seconds": options.lease_seconds,
        "consumer": context.consumer,
        "claim_id": options.claim_id,
        "resumable": options.claim_id is not None,
        "projects": options.project or None,
    }


def _try_claim(context: ToolContext, limit: int) -> ApiResponse[Any]:
    if (max_held := context.options.max_held) is not None:
        count = context.run(partial(count_live_claims, consumer=context.consumer))
        if count >= max_held:
            raise ToolFailure(
                f"This connection holds {format_count(max_held, 'lease')}, which is the limit.",
                f"End one first (see held), or claim later. {ONLY_OWN_LEASES}",
            )
        limit = min(limit, max_held - count)
    # This does not wait here, but claims nothing if the client has left.
    body = _build_claim(context) | {"limit": limit, "wait_seconds": 1}
    return context.call("agents.claim_events", body=body)


def _record_leases(context: ToolContext, claimed: dict[str, Any]) -> list[Event]:
    """Return the events of a claim's response. The proxy learns of them even if the call fails."""
    events = [parse_event(event) for event in claimed["events"]]
    context.leases |= dict.fromkeys(map(format_lease, events), LeaseState.HELD)
    return events


def _explain_no_events(context: ToolContext, response: ApiResponse[Any]) -> str:
    if reason := response.content.get("reason"):
        return REASONS[reason]
    if response.is_held_back:
        return (
            "An event that has lost a lease before must run apart from one that this connection "
            "holds. End the leases that you claimed yourself, and then claim again."
        )
    if response.content["claimable"]:
        return "Other workers are claiming the waiting events. Call claim again."
    step = "There is nothing to claim. You can stop, or call claim with seconds to wait."
    with suppress(InsufficientScope):
        if pending := load_counts(context)["pending"]:
            step += (
                f" The inbox has {format_count(pending, 'event')} that will return after an "
                "answer, a delay or an earlier event. To list them, call inbox."
            )
    return step


def held(context: ToolContext) -> Result:
    """List this connection's leases and their events. Another chat may have claimed some."""
    return list_held(context, after=None)


def list_held(context: ToolContext, *, after: tuple[int, int] | None) -> Result:
    """List the caller's leases that follow a position in claim order."""
    listed = (e for e in _iter_held(context) if after is None or leases.get_position(e) > after)
    if not (events := list(islice(listed, MAX_LEASES + 1))):
        return {"next": f"You hold no {'more ' if after else ''}leases. For an event, call claim."}
    context.leases |= dict.fromkeys(map(format_lease, events), LeaseState.HELD)
    result = _describe_leases(context, events[:MAX_LEASES], has_more=len(events) > MAX_LEASES)
    return result | {"next": f"{ONLY_OWN_LEASES} For your own: {result['next']}"}


def _iter_held(context: ToolContext) -> Iterator[Event]:
    query: dict[str, Any] = {"consumer": context.consumer, "limit": MAX_LEASES + 1}
    while True:
        page = context.call("agents.list_claims", query=query).content
        yield from map(parse_event, page["events"])
        if page["next_page_token"] is None:
            return
        query |= {"page_token": page["next_page_token"], "limit": 100}


def read_lease(context: ToolContext, handle: str) -> Result:
    """Describe one lease again, for `read_more`."""
    return _describe_lease(context, leases.load_event(context, handle))


def _describe_lease(context: ToolContext, event: Event) -> Result:
    descriptions = leases.describe(context, [event])
    return descriptions[0].fields | {"next": advise(descriptions)}


def _describe_leases(
    context: ToolContext, events: Sequence[Event], *, has_more: bool = False
) -> Result:
    descriptions = leases.describe(context, events)
    step = advise(descriptions)
    return {
        "leases": leases.list_leases(events, descriptions, has_more=has_more),
        "next": f"{step} One ack can take several leases." if len(events) > 1 else step,
    }


def renew(
    context: ToolContext,
    lease: str,
    progress: Annotated[
        JsonObject | None, Field(description="At most 4 KiB, for the sender and the next attempt.")
    ] = None,
) -> Result:
    """Extend a lease and save progress. During long work, call this every 10 minutes."""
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
        step = "The event's deadline has passed. End the lease soon."
    else:
        step = "The lease is extended."
    return {name: renewed[name] for name in ("cancel_requested", "deadline_passed")} | {
        "next": step
    }
