"""Routing: whom a policy chooses of the candidates, and every decision kept with its reasons."""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, assert_never

from sqlalchemy import delete, func, insert, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.inbox.envelope import instant
from restante.inbox.publishing.append import lock_inboxes
from restante.inbox.publishing.reachability import reach_many
from restante.inbox.reports import arriving
from restante.permissions.scopes import Verb
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.accounts import granted_scope, principal
from restante.storage.tables.coordination import assignment_routing, assignment_sticky
from restante.storage.tables.inbox import presence
from restante.storage.transaction import Repeat

# MERGED restante/coordination/candidates
# Who could do a piece of work: agents that have the project and the capability, and how they are.
#
# An agent is judged by what it did (a stream, a poll, a claim), not by a socket. One that is away is a
# candidate like any other, after those that are there: its mail is kept.

CONSIDERED = 50
"""Candidates of one decision: those seen last, where there are more."""


@dataclass(frozen=True, slots=True)
class Candidate:
    """An agent as one decision saw it. `why`: what speaks against it; None: nothing.

    `able`: it could be given the work all the same, by one who decides so.
    """

    agent_id: bytes
    presence: str
    pending: int
    why: str | None = None
    able: bool = True

    @property
    def eligible(self) -> bool:
        """Whether it may be chosen."""
        return self.why is None

    @property
    def load(self) -> tuple[bool, int]:
        """Who is there comes before who is away, and who has little before who has much."""
        return self.presence == "away", self.pending

    def told(self) -> dict[str, Any]:
        """As JSON has it."""
        return {
            "agent_id": encode_id(Prefix.AGENT, self.agent_id),
            "presence": self.presence,
            "pending": self.pending,
            "eligible": self.eligible,
            "why": self.why,
        }


def find_candidates(
    session: Session,
    tenant_id: bytes,
    slug: str,
    *,
    capability: str | None,
    named: Sequence[bytes] | None,
    tried: Collection[bytes],
    locking: bool = False,
) -> list[Candidate]:
    """Agents that could do it, in the order named, or those seen last first.

    Named ones that could not are told with why. An agent that is not named, and does not fit, is none.
    `locking`: hold their inbox rows, so that whoever chooses among them at once sees what comes of
    this; before any lock that comes after those of inboxes.
    """
    rows = _rows(session, tenant_id, slug, named)
    wanted = named if named is not None else _seen_last_first(rows, capability, tried)
    wanted = wanted[:CONSIDERED]
    there = [agent_id for agent_id in wanted if agent_id in rows]
    if locking and there:
        lock_inboxes(session, there)
    reached, coming = reach_many(session, there), arriving(session)
    found = []
    for agent_id in wanted:
        row = rows.get(agent_id)
        if row is None:
            found.append(Candidate(agent_id, "away", 0, "has no such project", able=False))
            continue
        # what comes of other ends of this transaction is not written yet
        pending = reached[agent_id]["pending"] + coming[agent_id]
        full = row.max_pending is not None and pending >= row.max_pending
        why = _against(row, capability, full=full)
        if agent_id in tried:
            why = "had it before"
        able = row.status == "active" and not full
        found.append(Candidate(agent_id, reached[agent_id]["mode"], pending, why, able))
    return found


def _rows(
    session: Session, tenant_id: bytes, slug: str, named: Sequence[bytes] | None
) -> dict[bytes, Any]:
    """Agents of the tenant that may claim in the project, by id."""
    enough = [f"agent:{s}:{Verb.CLAIM}" for s in (slug, "*")]
    query = (
        select(
            principal.c.principal_id,
            principal.c.status,
            principal.c.paused,
            principal.c.capabilities,
            principal.c.max_pending,
            presence.c.last_seen_at,
        )
        .join(granted_scope, granted_scope.c.principal_id == principal.c.principal_id)
        .outerjoin(presence, presence.c.recipient_id == principal.c.principal_id)
        .where(
            principal.c.tenant_id == tenant_id,
            principal.c.kind == "agent",
            principal.c.status != "removed",
            granted_scope.c.scope.in_(enough),
        )
    )
    if named is not None:
        query = query.where(principal.c.principal_id.in_(sorted(set(named))))
    return {row.principal_id: row for row in session.connection().execute(query)}


def _seen_last_first(
    rows: dict[bytes, Any], capability: str | None, tried: Collection[bytes]
) -> list[bytes]:
    fits = [r for r in rows.values() if _capable(r, capability) and r.status == "active"]
    fits.sort(key=lambda r: r.principal_id)
    fits.sort(key=lambda r: str(r.last_seen_at or ""), reverse=True)
    fits.sort(key=lambda r: r.principal_id in tried)
    return [row.principal_id for row in fits]


def _against(row: Any, capability: str | None, *, full: bool) -> str | None:
    if row.status != "active":
        return "is disabled"
    if not _capable(row, capability):
        return f"has not the capability {capability}"
    if row.paused:
        return "is paused"
    if full:
        return "has a full inbox"
    return None


def _capable(row: Any, capability: str | None) -> bool:
    return capability is None or capability in json.loads(row.capabilities or "[]")


# MERGED restante/coordination/routing


class Policy(StrEnum):
    """How one of several candidates is chosen."""

    LEAST_LOADED = "least_loaded"
    STICKY = "sticky"
    IN_ORDER = "in_order"


def choose(
    policy: Policy, candidates: Sequence[Candidate], *, before: bytes | None = None
) -> tuple[Candidate | None, str]:
    """One of the eligible candidates, or None → (candidate, why). `before`: who had the key last.

    Pure. Ties go to the lower id, so that a decision can be understood later.
    """
    eligible = [candidate for candidate in candidates if candidate.eligible]
    if not eligible:
        return None, "no candidate" if not candidates else "no candidate is eligible"
    least = min(eligible, key=lambda candidate: (candidate.load, candidate.agent_id))
    match policy:
        case Policy.IN_ORDER:
            return eligible[0], "first in order that is eligible"
        case Policy.STICKY:
            stuck = [candidate for candidate in eligible if candidate.agent_id == before]
            if stuck:
                return stuck[0], "has the work of this key"
            return least, "least loaded; nobody eligible has the work of this key"
        case Policy.LEAST_LOADED:
            return least, "least loaded"
    assert_never(policy)


def keep_decision(
    session: Session,
    assignment_id: bytes,
    candidates: Sequence[Candidate],
    chosen: Candidate | None,
    reason: str,
) -> None:
    """Keep a decision, after those before it. The assignment's row is locked, or new."""
    connection = session.connection()
    of = assignment_routing.c.assignment_id == assignment_id
    last = connection.execute(select(func.max(assignment_routing.c.number)).where(of)).scalar()
    connection.execute(
        insert(assignment_routing),
        {
            "assignment_id": assignment_id,
            "number": (last or 0) + 1,
            "at": database_now(session),
            "chosen": None if chosen is None else chosen.agent_id,
            "reason": reason,
            "candidates": json.dumps([candidate.told() for candidate in candidates]),
        },
    )


def decisions(session: Session, assignment_id: bytes) -> list[dict[str, Any]]:
    """All decisions, the first one first, as JSON has them."""
    rows = session.connection().execute(
        select(assignment_routing)
        .where(assignment_routing.c.assignment_id == assignment_id)
        .order_by(assignment_routing.c.number)
    )
    return [
        {
            "at": instant(row.at),
            "chosen": None if row.chosen is None else encode_id(Prefix.AGENT, row.chosen),
            "reason": row.reason,
            "candidates": json.loads(row.candidates),
        }
        for row in rows
    ]


def stuck_to(session: Session, project_id: bytes, sticky_hash: bytes) -> bytes | None:
    """Who had the work of a key last."""
    asked = select(assignment_sticky.c.agent_id).where(
        assignment_sticky.c.project_id == project_id,
        assignment_sticky.c.sticky_hash == sticky_hash,
    )
    found: bytes | None = session.connection().execute(asked).scalar()
    return found


def stick(session: Session, project_id: bytes, sticky_hash: bytes, agent_id: bytes) -> None:
    """The work of a key is this agent's from now on."""
    connection = session.connection()
    connection.execute(
        delete(assignment_sticky).where(
            assignment_sticky.c.project_id == project_id,
            assignment_sticky.c.sticky_hash == sticky_hash,
        )
    )
    row = {
        "project_id": project_id,
        "sticky_hash": sticky_hash,
        "agent_id": agent_id,
        "last_used_at": database_now(session),
    }
    try:
        connection.execute(insert(assignment_sticky), row)
    except IntegrityError as error:
        raise Repeat from error  # another one of this key, a moment ago: look again
