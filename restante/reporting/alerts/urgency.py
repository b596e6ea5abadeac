"""Decide whether a problem that a sleeping agent can cause needs a person yet.

Such a problem usually ends when the agent wakes. It needs a person once it has lasted while the agent
was awake, or when an event has waited a day or is about to expire.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.inbox.events.failures import LEASE_EXPIRED
from restante.inbox.reading.event_filter import EventFilter
from restante.inbox.reading.stuck_events import StuckEvent
from restante.inbox.state.outages import LONG_OUTAGE
from restante.lifecycle import ENDED_STATES, Status
from restante.models.accounts import ClientStatus
from restante.models.coordination import Assignment, AssignmentState
from restante.models.inbox import EventFailure, InboxEvent, Presence
from restante.models.outboxes import OutboxReport
from restante.models.types import not_null
from restante.quarantine.causes import FailureCause
from restante.quarantine.listing import select_failures
from restante.reporting.alerts.alerts import (
    GROWTH_PERIOD,
    LONG_WAIT,
    SCAN_LIMIT,
    load_near_expiries,
)
from restante.reporting.inboxes.overviews import InboxOverview
from restante.storage.clock import database_now

MAX_WAIT = timedelta(days=1)
RESUME_TIME = timedelta(minutes=3)
"""A worker that is awake resumes its expired leases sooner than this."""
PRESENCE_LAG = timedelta(minutes=1)
"""How long after a request the agent's presence may be written."""
RESTART_TIME = timedelta(minutes=5)
"""A deployment or a reboot interrupts a worker or an outbox relay for less than this."""


class Urgency:
    """Judges the problems of one tenant. Each `is_…_due` method returns whether to notify now."""

    def __init__(self, session: Session, admin: AdminCaller) -> None:
        self._session, self._tenant_id = session, admin.tenant_id
        self._now = database_now(session)
        self._awake: dict[bytes, tuple[datetime, datetime]] = {}

    def is_backlog_due(self, inbox: InboxOverview) -> bool:
        """Return whether an event has waited a day or is about to expire."""
        if self._now - (inbox.oldest_pending_at or self._now) >= MAX_WAIT:
            return True
        return bool(load_near_expiries(self._session, [inbox.agent.id], self._now))

    def is_access_due(self, inbox: InboxOverview) -> bool:
        """Return whether an agent is disabled, or has had the time to be set up."""
        waited = self._now - not_null(inbox.oldest_pending_at)
        return inbox.agent.status is ClientStatus.DISABLED or waited >= LONG_WAIT

    def is_refusal_due(self, inbox: InboxOverview) -> bool:
        """Return whether an event has waited for longer than a restart with a new secret takes."""
        return self._now - not_null(inbox.oldest_pending_at) >= RESTART_TIME

    def is_unclaimed_due(self, inbox: InboxOverview) -> bool:
        """Return whether an agent is idle, although an event has waited while it was awake."""
        woke_at, requested_at = self._load_awake_period(inbox.agent.id)
        return not inbox.counts[Status.CLAIMED] and requested_at - woke_at >= LONG_WAIT

    def is_growth_due(self, inbox: InboxOverview) -> bool:
        """Return whether an inbox grew while its agent was awake."""
        if inbox.has_callback or inbox.agent.answered_by_people:
            return True
        woke_at, requested_at = self._load_awake_period(inbox.agent.id)
        return woke_at <= self._now - GROWTH_PERIOD and self._now - requested_at < RESUME_TIME

    def is_outage_due(self, inbox: InboxOverview) -> bool:
        """Return whether an outage has lasted, and was reported since the agent last slept."""
        outage, agent_id = not_null(inbox.outage), inbox.agent.id
        woke_at, _ = self._load_awake_period(agent_id)
        is_current = outage.reported_at >= woke_at - PRESENCE_LAG
        has_lasted = is_current and self._has_lasted(agent_id, outage.started_at, LONG_OUTAGE)
        return has_lasted or self.is_backlog_due(inbox)

    def is_stuck_event_due(self, event: StuckEvent) -> bool:
        """Return whether an event has stayed stuck while its agent was awake."""
        return self._has_lasted(event.agent.id, event.first_claimed_at, LONG_OUTAGE)

    def is_relay_due(self, report: OutboxReport) -> bool:
        """Return whether an outbox relay has stopped for longer than a restart takes."""
        return self._now - not_null(report.running_at) >= RESTART_TIME

    def is_cause_due(self, cause: FailureCause) -> bool:
        """Return False while workers may still take all of a cause's events out of quarantine."""
        if cause.code != LEASE_EXPIRED.code:
            return True
        of_cause, failure = (
            EventFilter(failure_signature=cause.failure_signature),
            EventFailure,
        )
        query = select_failures(
            self._tenant_id, of_cause, failure.recipient_id, failure.quarantined_at
        )
        oldest = self._session.execute(query.order_by(failure.quarantined_at).limit(SCAN_LIMIT))
        return any(self._has_lasted(agent_id, at, RESUME_TIME) for agent_id, at in oldest.all())

    def is_unroutable_due(self, _count: int) -> bool:
        """Return False while the last event of every unroutable assignment may still complete it."""
        failure, work = EventFailure, Assignment
        query = (
            select(work.agent_id, InboxEvent.state, failure.code, failure.quarantined_at)
            .outerjoin_from(Assignment, InboxEvent, InboxEvent.event_id == work.event_id)
            .outerjoin(EventFailure, failure.event_id == work.event_id)
            .where(work.tenant_id == self._tenant_id, work.state == AssignmentState.UNROUTABLE)
            .limit(SCAN_LIMIT)
        )
        return any(
            self._has_lasted(agent_id, quarantined_at, RESUME_TIME)
            if agent_id and quarantined_at and code == LEASE_EXPIRED.code
            else state in (None, *ENDED_STATES)
            for agent_id, state, code, quarantined_at in self._session.execute(query).all()
        )

    def _has_lasted(self, agent_id: bytes, since: datetime, awake_for: timedelta) -> bool:
        """Return whether a day has passed since a time, or the agent has been awake for long enough."""
        woke_at, requested_at = self._load_awake_period(agent_id)
        return self._now - since >= MAX_WAIT or requested_at - max(since, woke_at) >= awake_for

    def _load_awake_period(self, agent_id: bytes) -> tuple[datetime, datetime]:
        """Return the times of the agent's first and last request since it last slept."""
        if agent_id not in self._awake:
            query = select(Presence.woke_at, Presence.requested_at).filter_by(recipient_id=agent_id)
            woke_at, requested_at = self._session.execute(query).first() or (None, None)
            self._awake[agent_id] = (woke_at or self._now, requested_at or self._now)
        return self._awake[agent_id]
