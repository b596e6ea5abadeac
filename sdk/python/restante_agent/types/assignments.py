"""Assignments: work that the server routes to a capable agent."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from restante_agent.types.decoding import ApiObject


@dataclass(frozen=True, slots=True, kw_only=True)
class RoutingDecision:
    """The choice of an agent for an assignment. `chosen` is None if no agent was eligible."""

    reason: str
    chosen: str | None = None
    at: datetime | None = None
    candidates: tuple[Mapping[str, Any], ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment(ApiObject):
    """A task that the server routes to one of several agents.

    Attributes:
        state: One of assigned, completed, unroutable, cancelled and expired.
        agent_id: The current or most recent agent.
        event_id: That agent's ``work_assignment`` event.
        reason: Why the assignment ended without being completed.
        routing: The routing decisions, oldest first.

    """

    assignment_id: str
    state: str
    project: str | None = None
    agent_id: str | None = None
    event_id: str | None = None
    policy: str | None = None
    capability: str | None = None
    result: Any = None
    reason: str | None = None
    routing: tuple[RoutingDecision, ...] = ()
    created_by: str | None = None
    created_at: datetime | None = None
    deadline_at: datetime | None = None
    ended_at: datetime | None = None
