"""Restore a lease that was released because its consumer exited.

Some MCP clients start a proxy for each tool call, so the model outlives the process that claimed
its event. Nobody has held the event in between, so the lease keeps its generation.
"""

from __future__ import annotations

from datetime import timedelta

from sqlalchemy.orm import Session

from restante.context import MAX_CLAIM_SECONDS
from restante.inbox.events import timeline
from restante.inbox.leasing.claim import Claim, ClaimOptions
from restante.inbox.state import locks, transitions
from restante.inbox.state.transitions import Change, RestoredLease
from restante.lifecycle import ClaimEnd, State, Trigger, effective_state
from restante.models.types import not_null
from restante.permissions.principal import Principal


def restore_lease(
    session: Session, agent: Principal, request: ClaimOptions, event_id: bytes, generation: int
) -> None:
    """Undo `release_consumer` for one event, or do nothing if its lease has ended in another way.

    This starts no new work, so the limits on claims do not apply.

    Args:
        session: The open transaction.
        agent: The owner of the inbox.
        request: The projects, and the `claim_id`, `consumer` and `lease_seconds` of the new holder.
        event_id: The event.
        generation: The generation of the released lease. It must still be the event's latest.
    """
    allowed = {(agent.id, project.id) for project in request.projects}
    found = locks.locate_events(session, [event_id])
    own = [event for event in found if (event.recipient_id, event.project_id) in allowed]
    if not own or agent.answered_by_people:
        return
    locked = locks.lock_events(session, own)
    row, now, claim = locked.rows.get(event_id), locked.now, Claim(agent, request)
    if (
        row is None
        or (row.claim_generation, row.claim_ended_by) != (generation, ClaimEnd.CONSUMER_EXITED)
        or effective_state(row, now) is not State.CLAIMABLE
    ):
        return
    claimed_at = not_null(row.claimed_at)
    end = min(claim.lease_end(now), claimed_at + timedelta(seconds=MAX_CLAIM_SECONDS))
    if end > now:
        lease = RestoredLease(request.consumer or "", claim.id.ref, claimed_at, end, resumable=True)
        change = Change(row, Trigger.RESUME, State.CLAIMED, end, lease)
        transitions.change_states(session, [change], locked.keys, now)
        timeline.delete_release(session, event_id, generation)
