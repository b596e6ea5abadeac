"""Give each inbox that needs attention one diagnosis: its symptoms, their cause and the remedy.

The overview, the list of agents, the agent's page and notifications all call `diagnose`, so they cannot
disagree. It is cheap enough for thousands of inboxes. `explain` adds the cause for those that are named.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import load_agents
from restante.callbacks.monitoring.health import Health, list_failing_callbacks
from restante.ids import Prefix, encode_id
from restante.inbox.events import lookup
from restante.inbox.events.failures import LastFailure, load_last_failures
from restante.inbox.events.lookup import StoredRow
from restante.lifecycle import State, Status
from restante.models.inbox import InboxOutage
from restante.models.types import not_null
from restante.notifications.presence import SLEEP_GAP
from restante.permissions.roles import Permission
from restante.reporting.inboxes import obstacles
from restante.reporting.inboxes.activity import count_completions
from restante.reporting.inboxes.causes import CAUSE_TEXTS, Cause, CauseText
from restante.reporting.inboxes.findings import Finding, InboxSet, Trouble
from restante.reporting.inboxes.overviews import InboxOverview, load_overviews
from restante.reporting.inboxes.queues import SCAN_LIMIT, Queue, list_notable_queues
from restante.reporting.inboxes.symptoms import list_symptoms
from restante.reporting.inboxes.waits import Wait, WaitReason, explain_waits
from restante.reporting.stats.depths import measure_depths
from restante.storage.clock import database_now


class Diagnosis(NamedTuple):
    """Everything that is wrong with one inbox, in the order of `Trouble`."""

    agent_id: bytes
    findings: Mapping[Trouble, Finding]

    @property
    def trouble(self) -> Trouble:
        """The finding that names the diagnosis."""
        return next(iter(self.findings))


def diagnose(
    inboxes: InboxSet, queues: Sequence[Queue], *, only_due: bool = False
) -> list[Diagnosis]:
    """Return the diagnoses of those of a tenant's inboxes that need attention.

    Args:
        queues: The result of `list_notable_queues`.
        only_due: The caller only sends notifications, so findings that are not due may be left out.
    """
    symptoms = list_symptoms(inboxes, queues)
    findings = [
        *obstacles.check_refusals(inboxes),
        *obstacles.check_access(inboxes, only_due=only_due),
        *obstacles.check_capacity(inboxes),
        *obstacles.check_callbacks(inboxes),
        *obstacles.check_pauses(inboxes),
        *obstacles.check_outages(inboxes),
        *obstacles.check_stuck_events(inboxes),
        *obstacles.check_offline(inboxes, symptoms),
        *symptoms,
    ]
    by_agent = defaultdict[bytes, dict[Trouble, Finding]](dict)
    for finding in sorted(findings, key=_rank):
        by_agent[finding.agent_id][finding.trouble] = finding
    return [Diagnosis(agent_id, found) for agent_id, found in by_agent.items()]


def _rank(finding: Finding) -> int:
    """Follow the order of `Trouble`. Expired leases come just after being offline, which explains them."""
    return _RANKS[Trouble.OFFLINE if finding.are_lapses else finding.trouble]


@dataclass(slots=True)
class Explanation:
    """A diagnosis with its evidence.

    Attributes:
        error: The newest error of a failing inbox, or else that of `event`, as the API shows it.
        event: The stuck or overdue event that holds up the others, or else the oldest one.
        wait: Why that event waits, or None if it is in progress.
        callback: The callback that is failing.
        outage_reason: The agent's last report about a stuck event.
        has_completed: The agent has completed an event in the last minutes.
    """

    diagnosis: Diagnosis
    inbox: InboxOverview
    error: Mapping[str, Any] | None = None
    event: StoredRow | None = None
    wait: Wait | None = None
    callback: Health | None = None
    outage_reason: str | None = None
    has_completed: bool = False

    @property
    def cause(self) -> Cause:
        """The cause of the finding that names the diagnosis."""
        return self.find_cause(self.diagnosis.trouble)

    @property
    def text(self) -> CauseText:
        """The words for that cause and for its remedy."""
        return self.describe(self.diagnosis.trouble)

    @property
    def event_id(self) -> str | None:
        """The public id of `event`."""
        return encode_id(Prefix.EVENT, self.event.event_id) if self.event else None

    @property
    def has_more_retries(self) -> bool:
        """Whether the count of a failing inbox may have stopped early."""
        return self.diagnosis.findings[Trouble.FAILING].events >= SCAN_LIMIT

    def describe(self, trouble: Trouble) -> CauseText:
        """Return the words for the cause of one of the findings, and for its remedy."""
        return CAUSE_TEXTS[self.find_cause(trouble)]

    def find_cause(self, trouble: Trouble) -> Cause:
        """Return the cause of one of the findings, as far as the server knows it."""
        if trouble in CAUSE_BY_TROUBLE:
            return CAUSE_BY_TROUBLE[trouble]
        if self.event and self.event.state == State.CLAIMED and not self.wait:
            return Cause.HANDLER
        if self.wait and self.wait.reason is WaitReason.RETRY:
            # A delay that the handler chose is never overdue, so only an outage uses no attempt.
            return Cause.ERROR if self.wait.first.attempts else Cause.OUTAGE
        if self.wait and self.wait.reason in _CAUSE_BY_REASON:
            return _CAUSE_BY_REASON[self.wait.reason]
        if Trouble.OFFLINE in self.diagnosis.findings:
            return Cause.OFFLINE
        return Cause.BUSY if self.inbox.counts[Status.CLAIMED] or self.has_completed else Cause.IDLE


def explain(
    session: Session, admin: AdminCaller, diagnoses: Sequence[Diagnosis]
) -> list[Explanation]:
    """Load the evidence for a few of the tenant's diagnoses."""
    agents = load_agents(session, admin.tenant_id, [each.agent_id for each in diagnoses])
    overviews = load_overviews(session, agents, database_now(session))
    return _add_evidence(session, admin, list(map(Explanation, diagnoses, overviews)))


def diagnose_inboxes(
    session: Session, admin: AdminCaller, overviews: Sequence[InboxOverview]
) -> dict[bytes, Explanation]:
    """Diagnose and explain one page of the tenant's inboxes. Return the results by agent id."""
    admin.require(Permission.EVENTS_READ)
    if not (by_id := {overview.agent.id: overview for overview in overviews}):
        return {}
    depths = [overview.depth for overview in overviews if overview.depth]
    if ids := [id_ for id_, each in by_id.items() if not each.depth and any(each.counts.values())]:
        depths += measure_depths(session, b"", ids)[0]
    inboxes = InboxSet(session, database_now(session), depths, admin.tenant_id, by_id)
    diagnoses = diagnose(inboxes, list_notable_queues(inboxes))
    found = [Explanation(diagnosis, by_id[diagnosis.agent_id]) for diagnosis in diagnoses]
    return {each.diagnosis.agent_id: each for each in _add_evidence(session, admin, found)}


def _add_evidence(
    session: Session, admin: AdminCaller, explanations: list[Explanation]
) -> list[Explanation]:
    """Fill in the explanations, with a number of statements that does not depend on theirs."""
    by_agent = {each.diagnosis.agent_id: each for each in explanations}

    def list_event_ids(*troubles: Trouble) -> dict[bytes, bytes]:
        """Return, by agent id, the event of the first of these findings that each agent has."""
        return {
            agent_id: not_null(findings[trouble].event_id)
            for agent_id, findings in (each.diagnosis for each in explanations)
            for trouble in reversed(troubles)
            if trouble in findings
        }

    if late_ids := list_event_ids(Trouble.STUCK, Trouble.OVERDUE):
        events = lookup.load_events(session, list(late_ids.values()), StoredRow).values()
        rows = [(by_agent[event.recipient_id].inbox.agent, event.row) for event in events]
        completed = count_completions(session, late_ids, database_now(session) - SLEEP_GAP)
        for (agent, row), wait in zip(
            rows, explain_waits(session, admin.tenant_id, rows), strict=True
        ):
            each = by_agent[agent.id]
            each.event, each.wait, each.has_completed = row, wait, completed[agent.id] > 0
    if failed_ids := list_event_ids(Trouble.FAILING, Trouble.STUCK, Trouble.OVERDUE):
        failures = load_last_failures(session, list(failed_ids.values()))
        for agent_id, event_id in failed_ids.items():
            by_agent[agent_id].error = failures.get(event_id, LastFailure()).error
    if stuck_ids := list_event_ids(Trouble.STUCK):
        reasons = select(InboxOutage.recipient_id, InboxOutage.reason)
        for agent_id, reason in session.execute(
            reasons.where(InboxOutage.recipient_id.in_(stuck_ids))
        ):
            by_agent[agent_id].outage_reason = reason
    calling = [id_ for id_, each in by_agent.items() if each.diagnosis.trouble is Trouble.CALLBACK]
    for health in list_failing_callbacks(session, admin, calling):
        by_agent[health.callback.agent_id].callback = health
    return explanations


_RANKS = {trouble: rank for rank, trouble in enumerate(Trouble)}
CAUSE_BY_TROUBLE = {
    Trouble.REFUSED: Cause.REFUSED,
    Trouble.ACCESS: Cause.ACCESS,
    Trouble.UNANSWERABLE: Cause.NO_ANSWERER,
    Trouble.FULL: Cause.FULL,
    Trouble.CALLBACK: Cause.CALLBACK,
    Trouble.PAUSED: Cause.PAUSED,
    Trouble.OUTAGE: Cause.OUTAGE,
    Trouble.FAILING: Cause.ERROR,
    Trouble.STUCK: Cause.STUCK,
    Trouble.DROPPED: Cause.DEADLINE,
}
"""The troubles whose cause needs no evidence."""
_CAUSE_BY_REASON = {
    WaitReason.ORDERING_KEY: Cause.ORDERING_KEY,
    WaitReason.ACCESS: Cause.ACCESS,
    WaitReason.PAUSED: Cause.PAUSED,
    WaitReason.THROTTLED: Cause.THROTTLED,
    WaitReason.IN_FLIGHT: Cause.IN_FLIGHT,
    WaitReason.OUTAGE: Cause.OUTAGE,
    WaitReason.CALLBACK: Cause.CALLBACK,
}
