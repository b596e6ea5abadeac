"""Lease handles, and the events of leases.

A handle is `<event_id>:<claim_generation>`. It is valid for one claim, so a late call for a lost
lease has no effect, even if the event has been claimed again. It is not a secret, because only the
event's own agent can use it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

import orjson
from sqlalchemy.orm import Session

from blueprints.mcp.tools.context import ONLY_OWN_LEASES, LeaseState, ToolContext
from blueprints.mcp.tools.errors import ToolFailure
from blueprints.mcp.tools.results import LeaseList
from blueprints.mcp.tools.waiting_tasks import explain_task, load_task
from blueprints.model_text.events import Event, describe_events, parse_event
from blueprints.model_text.notes import Description
from restante.errors import NotFound, StaleClaim
from restante.inbox.leasing.claim import ClaimOptions
from restante.inbox.leasing.live_claims import get_claim
from restante.inbox.leasing.restore import restore_lease
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction

_FIND_LEASE_STEP = (
    f"Nothing was changed. Call claim for an event, or held for a lease. {ONLY_OWN_LEASES}"
)
_HANDLE = re.compile(r"(evt_[0-9a-f]{32}):([1-9][0-9]{0,17})")


class Lease(NamedTuple):
    """A parsed handle. Its fields have the names that the API uses."""

    event_id: str
    claim_generation: int

    def __str__(self) -> str:
        """Return the handle."""
        return f"{self.event_id}:{self.claim_generation}"


@contextmanager
def using_lease(context: ToolContext, handle: str) -> Iterator[Lease]:
    """Parse a handle, and record whether the lease is still held after the block.

    Raises:
        ToolFailure: The handle is malformed, the block finds no such event in the inbox, or the
            event has asked a question since this lease.
    """
    context.require_inbox()
    unknown = ToolFailure(f"You hold no lease named {handle[:100]}.", _FIND_LEASE_STEP)
    if (match := _HANDLE.fullmatch(handle)) is None:
        if _HANDLE.fullmatch(f"{handle}:1"):
            raise ToolFailure(f"{handle} is an event ID, not a lease.", _FIND_LEASE_STEP)
        raise unknown
    lease = _follow_resumptions(context, Lease(match[1], int(match[2])))
    if context.options.claim_id is not None:
        context.run(partial(_restore, context, lease))
    context.leases[handle] = LeaseState.HELD
    try:
        yield lease
    except StaleClaim as error:
        if question_id := error.members.get("question_id"):
            context.leases[handle] = LeaseState.ENDED
            raise ToolFailure(
                f"This lease has ended, because its task has asked the question {question_id}.",
                f"Nothing was changed. {explain_task(context, load_task(context, question_id))}",
            ) from None
        context.leases[handle] = LeaseState.REFUSED
        raise
    except NotFound:
        context.leases[handle] = LeaseState.ENDED
        raise unknown from None


def _restore(context: ToolContext, lease: Lease, session: Session, agent: Principal) -> None:
    request = ClaimOptions(
        projects=agent.require_any(ScopeAction.CLAIM),
        lease_seconds=context.options.lease_seconds,
        consumer=context.consumer,
        claim_id=context.options.claim_id,
    )
    event_id = bytes.fromhex(lease.event_id.removeprefix("evt_"))
    restore_lease(session, agent, request, event_id, lease.claim_generation)


def _follow_resumptions(context: ToolContext, lease: Lease) -> Lease:
    """Return the lease with its current generation, if the stdio proxy has resumed it."""
    for event_id, first, current in (item.split(":") for item in context.options.resumed):
        if event_id == lease.event_id and int(first) <= lease.claim_generation <= int(current):
            return Lease(event_id, int(current))
    return lease


def load_event(context: ToolContext, handle: str, *, may_have_ended: bool = False) -> Event:
    """Return the event of a lease.

    With `may_have_ended`, the result for an ended lease has only the event's id and envelope.

    Raises:
        StaleClaim: The lease has ended.
        ToolFailure: There is no such lease.
    """
    with using_lease(context, handle) as (event_id, generation):
        raw_id = bytes.fromhex(event_id.removeprefix("evt_"))
        claim = context.run(lambda session, agent: get_claim(session, agent, raw_id, generation))
        if claim.stale is not None:
            context.leases[handle] = LeaseState.ENDED
            if not may_have_ended:
                raise claim.stale
    return parse_event(orjson.Fragment(claim.event)) | {"event_id": event_id}


def get_position(event: Event) -> tuple[int, int]:
    """Return a key that sorts events in the order in which they are claimed and listed."""
    return -event["priority"], event["sequence_number"]


def describe(context: ToolContext, events: Sequence[Event]) -> list[Description]:
    """Describe events that the caller holds."""
    return context.run(partial(describe_events, events=events)) if events else []


def list_leases(
    events: Sequence[Event], descriptions: Sequence[Description], *, has_more: bool = False
) -> LeaseList:
    """Return the `leases` of a result. The events are in claim order."""
    continuations = ["held/{}/{}".format(*get_position(event)) for event in events]
    return LeaseList([item.fields for item in descriptions], continuations, has_more)
