"""Add up the cost and tokens that a tenant's agents have reported, from the history."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from math import fsum
from typing import NamedTuple

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.names import display_names
from restante.ids import Prefix, encode_id
from restante.models.inbox import Inbox
from restante.models.stats import USAGE_COLUMNS, InboxHistory
from restante.permissions.roles import Permission
from restante.reporting.stats.series import ChartPoint, sum_counts

_DECIMALS = 9
"""Sums are rounded, because a correction can leave a remainder such as 1e-17."""


class Usage(NamedTuple):
    """A cost in US dollars, and whole numbers of tokens."""

    cost_usd: float = 0
    input_tokens: float = 0
    output_tokens: float = 0


class AgentUsage(NamedTuple):
    """What one agent has reported."""

    agent_id: str
    name: str
    usage: Usage


@dataclass(frozen=True, slots=True)
class TenantUsage:
    """What a tenant's agents have reported in a period.

    Attributes:
        agents: Those with the highest cost, and then the most tokens.
        other_count: The number of further agents, whose sum is `others`.
    """

    agents: Sequence[AgentUsage]
    other_count: int
    others: Usage
    total: Usage


def load_usage(
    session: Session,
    admin: AdminCaller,
    points: Sequence[ChartPoint],
    *,
    span_seconds: int,
    project_id: bytes | None,
    limit: int,
) -> TenantUsage | None:
    """Return the usage during the points of a tenant's or a project's chart, or None if it has none.

    Args:
        session: The open transaction.
        admin: The caller.
        points: The chart's points.
        span_seconds: The length of the slots from which they were built.
        project_id: Their project, or None for all projects.
        limit: The most agents to name.
    """
    admin.require(Permission.EVENTS_READ)
    counts = sum_counts(points)
    if not any(getattr(counts, name) for name in USAGE_COLUMNS):
        return None  # This saves reading the history of every inbox.
    found = _sum_by_agent(session, admin.tenant_id, span_seconds, points[0].at, project_id)
    if not found:
        return None
    ranked = sorted(found, key=lambda agent_id: (found[agent_id], agent_id), reverse=True)
    names = display_names(session, admin.tenant_id, ranked[:limit])
    others = [found[agent_id] for agent_id in ranked[limit:]]
    return TenantUsage(
        [AgentUsage(id_, names.get(id_, id_), found[id_]) for id_ in ranked[:limit]],
        len(others),
        _add_up(others),
        _add_up(list(found.values())),
    )


def _sum_by_agent(
    session: Session, tenant_id: bytes, span_seconds: int, since: datetime, project_id: bytes | None
) -> dict[str, Usage]:
    """Return the usage of the agents that have any, by public ID."""
    query = (
        select(Inbox.recipient_id, *(func.sum(getattr(InboxHistory, n)) for n in Usage._fields))
        .join(InboxHistory, InboxHistory.recipient_id == Inbox.recipient_id)
        .with_hint(InboxHistory, "FORCE INDEX (PRIMARY)", "mysql")
        .where(Inbox.tenant_id == tenant_id, InboxHistory.span_seconds == span_seconds)
        .where(InboxHistory.slot_at >= since)
        .group_by(Inbox.recipient_id)
    )
    if project_id is not None:
        query = query.where(InboxHistory.project_id == project_id)
    # A sum is negative if a final report has lowered an estimate from before the period.
    found = {
        encode_id(Prefix.AGENT, agent_id): Usage(*(max(0, round(n, _DECIMALS)) for n in sums))
        for agent_id, *sums in session.execute(query)
    }
    return {agent_id: usage for agent_id, usage in found.items() if any(usage)}


def _add_up(parts: Sequence[Usage]) -> Usage:
    return Usage(*map(fsum, zip(*parts, strict=True)))
