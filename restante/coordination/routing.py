"""Find the candidates for an assignment, choose one by policy, and record the decision.

A candidate is an agent that may claim in the project and has the capability. Its presence is based
on recent streams, polls and claims. An agent that is away is still a candidate, because its inbox
stores the work, but it ranks after the agents that are present.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Protocol, assert_never

from sqlalchemy import delete, func, insert, select
from sqlalchemy.orm import Session

from restante.ids import Prefix, encode_id
from restante.inbox.publishing.recipients import get_inbox_limit
from restante.inbox.reading.presence import get_recipient_presences
from restante.inbox.state.append import lock_inboxes
from restante.inbox.state.capacity import Backlog, BacklogKind, has_room
from restante.inbox.state.reports import count_follow_ups
from restante.models.accounts import Client, GrantedScope
from restante.models.coordination import AssignmentRouting, AssignmentSticky, RoutingPolicy
from restante.models.inbox import Inbox, Presence
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now, format_timestamp
from restante.storage.transaction import retry_on_duplicate

MAX_CANDIDATES = 50
"""The maximum number of candidates in a decision. Recently seen agents are preferred."""


class CandidateAgentRow(Protocol):
    """An agent that routing considers for an assignment."""

    principal_id: bytes
    status: str
    capabilities: tuple[str, ...]
    paused: bool
    answered_by_people: bool
    last_seen_at: datetime | None


@dataclass(frozen=True, slots=True)
class Candidate:
    """An agent at the time of a routing decision.

    Attributes:
        why: The reason why the agent is not eligible, or None.
    """

    agent_id: bytes
    presence: str
    pending: int
    why: str | None = None

    @property
    def eligible(self) -> bool:
        """Whether a policy may choose this agent."""
        return self.why is None

    @property
    def load(self) -> tuple[bool, int]:
        """A sort key that puts present agents first, then those with fewer pending events."""
        return self.presence == "away", self.pending

    def to_dict(self) -> dict[str, Any]:
        """Return the candidate as the API represents it."""
        return {
            "agent_id": encode_id(Prefix.AGENT, self.agent_id),
            "presence": self.presence,
            "pending": self.pending,
            "eligible": self.eligible,
            "why": self.why,
        }


def list_candidates(
    session: Session,
    tenant_id: bytes,
    slug: str,
    *,
    project_id: bytes,
    capability: str | None,
    named: Sequence[bytes] | None,
    tried: Collection[bytes],
    locking: bool = False,
) -> list[Candidate]:
    """Return the candidates in the order named, or most recently seen first.

    An unsuitable agent that was named is returned with the reason. Agents that were not named are
    omitted if they are disabled, are answered by people or lack the capability.

    `tried` lists agents that have already had this assignment. Pass `locking` to lock the
    candidates' inbox rows, so that concurrent decisions see the result of this one. The caller must
    not yet hold a lock that comes later in the lock order.
    """
    rows = _load_agents(session, tenant_id, slug, named)
    agent_ids = named if named is not None else _rank_by_last_seen(rows, capability, tried)
    agent_ids = agent_ids[:MAX_CANDIDATES]
    known_ids = [agent_id for agent_id in agent_ids if agent_id in rows]
    if locking and known_ids:
        lock_inboxes(session, known_ids)
    presence, unwritten = get_recipient_presences(session, known_ids), count_follow_ups(session)
    unwritten_here = count_follow_ups(session, project_id)
    candidates = []
    for agent_id in agent_ids:
        row = rows.get(agent_id)
        if row is None:
            candidates.append(
                Candidate(agent_id, "away", 0, "is unknown or cannot claim in this project")
            )
            continue
        # Include the follow-up events that this transaction has not written yet.
        pending = presence[agent_id]["pending"] + unwritten[agent_id]
        bound = row.unsettled_bound if "capped" in presence[agent_id] else pending
        backlog = Backlog(BacklogKind.PENDING, agent_id, project_id)
        limit = get_inbox_limit(session, row.max_pending)
        full = not has_room(
            session, backlog, unwritten_here[agent_id] + 1, limit=limit, bound=bound
        )
        why = _ineligibility_reason(row, capability, full=full)
        if agent_id in tried:
            why = "was already tried"
        candidates.append(Candidate(agent_id, presence[agent_id]["mode"], pending, why))
    return candidates


def list_peers(
    session: Session, asker: Principal, slug: str, capability: str | None
) -> list[str] | None:
    """Return the IDs of the other candidates, or None if the asker is not a candidate itself.

    The list does not depend on presence, so a repeated request names the same agents.
    """
    ids = _rank_by_last_seen(_load_agents(session, asker.tenant_id, slug, None), capability, ())
    peers = sorted(encode_id(Prefix.AGENT, agent_id) for agent_id in ids if agent_id != asker.id)
    return peers[:MAX_CANDIDATES] if asker.id in ids else None


def _load_agents(
    session: Session, tenant_id: bytes, slug: str, named: Sequence[bytes] | None
) -> dict[bytes, Any]:
    """Return the tenant's agents that may claim in the project, by id."""
    claim_scopes = [f"agent:{s}:{ScopeAction.CLAIM}" for s in (slug, "*")]
    query = (
        select(
            Client.principal_id,
            Client.status,
            Client.paused,
            Client.answered_by_people,
            Client.capabilities,
            Client.max_pending,
            Inbox.unsettled_bound,
            Presence.last_seen_at,
        )
        .join(GrantedScope, GrantedScope.principal_id == Client.principal_id)
        .outerjoin(Inbox, Inbox.recipient_id == Client.principal_id)
        .outerjoin(Presence, Presence.recipient_id == Client.principal_id)
        .where(
            Client.tenant_id == tenant_id,
            Client.kind == "agent",
            Client.status != "removed",
            GrantedScope.scope.in_(claim_scopes),
        )
    )
    if named is not None:
        query = query.where(Client.principal_id.in_(sorted(set(named))))
    return {row.principal_id: row for row in session.execute(query)}


def _rank_by_last_seen(
    rows: dict[bytes, CandidateAgentRow], capability: str | None, tried: Collection[bytes]
) -> list[bytes]:
    fits = [r for r in rows.values() if _capable(r, capability) and r.status == "active"]
    fits = [r for r in fits if not r.answered_by_people]
    fits.sort(key=lambda r: r.principal_id)
    fits.sort(key=lambda r: str(r.last_seen_at or ""), reverse=True)
    fits.sort(key=lambda r: r.principal_id in tried)
    return [row.principal_id for row in fits]


def _ineligibility_reason(
    row: CandidateAgentRow, capability: str | None, *, full: bool
) -> str | None:
    if row.status != "active":
        return "is disabled"
    if row.answered_by_people:
        return "is answered by people"
    if not _capable(row, capability):
        return f"lacks the capability {capability}"
    if row.paused:
        return "is paused"
    if full:
        return "has a full inbox"
    return None


def _capable(row: CandidateAgentRow, capability: str | None) -> bool:
    return capability is None or capability in row.capabilities


def choose_candidate(
    policy: RoutingPolicy, candidates: Sequence[Candidate], *, previous_agent: bytes | None = None
) -> tuple[Candidate | None, str]:
    """Return the chosen candidate, or None, and the reason.

    Ties go to the lower id, so that decisions are reproducible.

    `previous_agent` is the agent that last had work with the same sticky key.
    """
    eligible = [candidate for candidate in candidates if candidate.eligible]
    if not eligible:
        return None, "no candidates found" if not candidates else "no candidate is eligible"
    least_loaded = min(eligible, key=lambda candidate: (candidate.load, candidate.agent_id))
    match policy:
        case RoutingPolicy.IN_ORDER:
            return eligible[0], "first eligible candidate"
        case RoutingPolicy.STICKY:
            stuck = [candidate for candidate in eligible if candidate.agent_id == previous_agent]
            if stuck:
                return stuck[0], "previous agent for this sticky key"
            return least_loaded, "least loaded (no eligible agent has this sticky key)"
        case RoutingPolicy.LEAST_LOADED:
            return least_loaded, "least loaded"
    assert_never(policy)


def record_decision(
    session: Session,
    assignment_id: bytes,
    candidates: Sequence[Candidate],
    chosen: Candidate | None,
    reason: str,
) -> None:
    """Append a routing decision. The assignment row must be locked or new."""
    for_assignment = AssignmentRouting.assignment_id == assignment_id
    last = session.scalar(select(func.max(AssignmentRouting.number)).where(for_assignment))
    session.execute(
        insert(AssignmentRouting).values(
            assignment_id=assignment_id,
            number=(last or 0) + 1,
            at=database_now(session),
            chosen=None if chosen is None else chosen.agent_id,
            reason=reason,
            candidates=json.dumps([candidate.to_dict() for candidate in candidates]),
        )
    )


def list_decisions(session: Session, assignment_id: bytes) -> list[dict[str, Any]]:
    """Return an assignment's routing decisions as the API represents them, oldest first."""
    query = select(AssignmentRouting).where(AssignmentRouting.assignment_id == assignment_id)
    rows = session.scalars(query.order_by(AssignmentRouting.number))
    return [
        {
            "at": format_timestamp(row.at),
            "chosen": None if row.chosen is None else encode_id(Prefix.AGENT, row.chosen),
            "reason": row.reason,
            "candidates": json.loads(row.candidates),
        }
        for row in rows
    ]


def find_sticky_agent(session: Session, project_id: bytes, key_hash: bytes | None) -> bytes | None:
    """Return the agent that last had work with this sticky key, if any."""
    query = select(AssignmentSticky.agent_id).filter_by(project_id=project_id, sticky_hash=key_hash)
    return None if key_hash is None else session.scalar(query)


def set_sticky_agent(
    session: Session, project_id: bytes, sticky_hash: bytes, agent_id: bytes
) -> None:
    """Record the agent that now has the work with this sticky key."""
    key = {"project_id": project_id, "sticky_hash": sticky_hash}
    session.execute(delete(AssignmentSticky).filter_by(**key))
    row = {**key, "agent_id": agent_id, "last_used_at": database_now(session)}
    with retry_on_duplicate():  # A concurrent assignment may use the same key.
        session.execute(insert(AssignmentSticky), row)
