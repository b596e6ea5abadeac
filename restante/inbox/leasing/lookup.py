"""Look up one claim by its event and generation, for a consumer that keeps no state."""

from __future__ import annotations

from typing import NamedTuple

from sqlalchemy.orm import Session

from restante.errors import NotFound, StaleClaim
from restante.inbox.leasing.claim_id import serialize_held_event
from restante.inbox.leasing.fence import get_own_event
from restante.lifecycle import check_fence
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now


class FoundClaim(NamedTuple):
    """A claim, which may have ended.

    Attributes:
        event: The event as JSON, as a claim returns it. If the claim has ended, only its envelope.
        stale: The error that a settlement would get now, or None if the lease is live.
    """

    event: bytes
    stale: StaleClaim | None
    cancel_requested: bool = False


def get_claim(session: Session, agent: Principal, event_id: bytes, generation: int) -> FoundClaim:
    """Return a claim without locking its event.

    Raises:
        InsufficientScope: The agent may not claim in any project.
        NotFound: The event is not in the agent's inbox, in a project that it may claim in.
    """
    agent.require_any(ScopeAction.CLAIM)
    event = get_own_event(session, agent, event_id, without=("result",))
    if event.table != "agent_inbox":
        raise NotFound
    row, now = event.row, database_now(session)
    if reason := check_fence(row, generation, now):
        return FoundClaim(row.envelope, StaleClaim(reason, row.claim_generation, generation))
    return FoundClaim(serialize_held_event(row, now), None, row.cancel_requested)
