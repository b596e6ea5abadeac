"""Limit how many events an agent may claim in an hour (`max_claims_per_hour`).

The count is in the agent's row, so it holds across all processes. An hour starts with the first
claim after the previous hour. Claims lock the row only if the agent has a limit. They lock it before
the events that they take, which cannot deadlock because a claim skips locked events.
"""

from __future__ import annotations

from collections.abc import Collection

from sqlalchemy import bindparam, case, select, update
from sqlalchemy.orm import Session

from restante.accounts.projects import load_projects
from restante.models.accounts import Client, Throttle
from restante.notifications.tailer import notify_if_claimable
from restante.storage.clock import database_now
from restante.storage.statements import CompiledStatement
from restante.storage.tenant_status import not_suspended

THROTTLE_COLUMNS = (
    Client.max_claims_per_hour,
    Client.claims_in_hour,
    Client.claim_hour_ends_at,
)
"""The columns of a `Throttle`, in order."""


def lock_throttles(session: Session, agent_ids: Collection[bytes]) -> dict[bytes, Throttle]:
    """Lock the rows of agents in ascending order, and return their throttles by agent id."""
    results = _LOCK.rows_for_each(session, [{"agent": agent_id} for agent_id in sorted(agent_ids)])
    return {row[0]: Throttle(*row[1:]) for rows in results for row in rows}


def save_throttle(session: Session, agent_id: bytes, throttle: Throttle) -> None:
    """Save the count and the hour of a locked agent."""
    _SAVE.defer(session, {"agent": agent_id, "claimed": throttle.claimed, "end": throttle.ends_at})


def refund_claims(session: Session, agent_id: bytes, count: int) -> None:
    """Take back claims that caused no work. Like a claim, this must follow any settlements."""
    has_claims = Client.principal_id == agent_id, Client.claims_in_hour > 0
    remaining = case((Client.claims_in_hour > count, Client.claims_in_hour - count), else_=0)
    session.execute(update(Client).where(*has_claims).values(claims_in_hour=remaining))


def end_hours(session: Session, *, limit: int) -> int:
    """Reset up to `limit` counts whose hour is over, and notify the agents that were throttled.

    Claims do not depend on this, because they ignore the count of a past hour.

    Returns:
        The number of agents whose count was reset.
    """
    now = database_now(session)
    due = session.execute(
        select(Client.principal_id, Client.tenant_id)
        .where(Client.claim_hour_ends_at <= now, not_suspended(Client))
        .order_by(Client.claim_hour_ends_at)
        .limit(limit)
    )
    tenant_ids = {row.principal_id: row.tenant_id for row in due}
    for agent_id, throttle in lock_throttles(session, tenant_ids).items():
        if throttle.count_claimed(now):
            continue  # A claim has just started the next hour.
        save_throttle(session, agent_id, Throttle())
        if throttle.limit is not None and throttle.claimed >= throttle.limit:
            notify_agent(session, tenant_ids[agent_id], agent_id)
    return len(tenant_ids)


def notify_agent(session: Session, tenant_id: bytes, agent_id: bytes) -> None:
    """Notify an agent that may claim again, in each project in which events are waiting."""
    projects = load_projects(session, tenant_id).values()
    notify_if_claimable(session, [(agent_id, project.id) for project in projects])


_IS_AGENT = Client.principal_id == bindparam("agent")
# One statement per agent. With several, the database may scan a small table and lock other rows.
_LOCK = CompiledStatement(
    select(Client.principal_id, *THROTTLE_COLUMNS).where(_IS_AGENT).with_for_update()
)
_SAVE = CompiledStatement(
    update(Client)
    .where(_IS_AGENT)
    .values(claims_in_hour=bindparam("claimed"), claim_hour_ends_at=bindparam("end"))
)
