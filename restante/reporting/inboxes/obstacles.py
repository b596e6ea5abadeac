"""Find the causes that need a person before any symptom appears.

Such a cause cannot end by itself, or is about to lose events. Any other cause needs no rule here,
because `symptoms` finds its inbox.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime

from sqlalchemy import bindparam, select

from restante.accounts.clients import load_agents
from restante.auth.access import load_claimable_projects, load_unhindered_projects
from restante.callbacks.monitoring.health import list_agents_with_failing_callback, select_failing
from restante.context import context
from restante.inbox.state.outages import LONG_OUTAGE, MAX_REPORT_GAP
from restante.lifecycle import ENDED_STATES, State, has_passed
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.callbacks import Callback, CallbackStatus
from restante.models.inbox import InboxEvent, InboxOutage, Presence
from restante.models.types import AnySelect, not_null
from restante.notifications.presence import CREDENTIAL_CAUSES, SLEEP_GAP
from restante.reporting.inboxes.backlogs import LONG_WAIT, Backlog, Backlogs
from restante.reporting.inboxes.findings import Finding, InboxSet, Selection, iter_batches
from restante.reporting.inboxes.overviews import NEARLY_FULL, is_away
from restante.reporting.inboxes.reasons import Reason
from restante.reporting.inboxes.refusals import list_refused
from restante.reporting.inboxes.waits import load_access
from restante.reporting.stats.depths import EMPTY, INBOXES_PER_BATCH, InboxDepth

_CLAIMABLE = State.CLAIMABLE.value


def check_refusals(inboxes: InboxSet) -> list[Finding]:
    """Find the agents that the server refuses. `since` is when that began to hold up work."""
    findings = []
    refused = list_refused(inboxes.session, not_null(inboxes.tenant_id), PrincipalKind.AGENT)
    totals = {depth.recipient_id: depth.total for depth in inboxes.depths} if refused else {}
    for item in refused:
        agent, depth = item.client, totals.get(item.client.id, EMPTY)
        if inboxes.agent_ids is not None and agent.id not in inboxes.agent_ids:
            continue
        only_publishes = agent.polled_at is None and item.refusal.cause in CREDENTIAL_CAUSES
        since = depth.oldest_at or (item.locked_out_since if only_publishes else None)
        if depth.backlog or item.refusal.is_recent(inboxes.now):
            findings.append(Finding(Reason.REFUSED, agent.id, since))
    return findings


def check_access(inboxes: InboxSet, *, only_due: bool) -> list[Finding]:
    """Find the inboxes with events that nobody may claim or answer.

    Args:
        only_due: Skip the agents that may still be being set up. This saves most of the work.
    """
    depths, cutoff = inboxes.depths, inboxes.now - LONG_WAIT
    if only_due:
        depths = [
            depth
            for depth in depths
            if has_passed(depth.total.oldest_at, cutoff)
            or not inboxes.get_settings(depth.recipient_id).may_claim
        ]
    denied = _list_denied(inboxes, depths)
    totals = {depth.recipient_id: depth.total for depth in depths} if denied else {}
    return [
        Finding(
            Reason.UNANSWERABLE if settings.answered_by_people else Reason.ACCESS,
            agent_id,
            totals[agent_id].oldest_at,
        )
        for agent_id in denied
        if (settings := inboxes.get_settings(agent_id)).status is not ClientStatus.REMOVED
    ]


def _list_denied(inboxes: InboxSet, depths: Sequence[InboxDepth]) -> list[bytes]:
    """Return the agents that have claimable events which nobody can handle.

    Each step clears most agents with less work than the next.
    """
    session, tenant_id, denied = inboxes.session, not_null(inboxes.tenant_id), list[bytes]()
    usual = load_unhindered_projects(session, tenant_id) if len(depths) > INBOXES_PER_BATCH else {}
    wanted = defaultdict[bytes, set[bytes]](set)
    for depth in depths:
        for group in depth.pending_groups:
            if group.state == _CLAIMABLE and group.project_id not in usual.get(
                depth.recipient_id, ()
            ):
                wanted[depth.recipient_id].add(group.project_id)
    for ids in iter_batches(wanted):
        claiming_ids = tuple(id_ for id_ in ids if inboxes.get_settings(id_).may_claim)
        allowed = load_claimable_projects(session, tenant_id, claiming_ids)
        if doubtful := [id_ for id_ in ids if not wanted[id_].issubset(allowed.get(id_, ()))]:
            access = load_access(session, tenant_id, load_agents(session, tenant_id, doubtful))
            denied += [id_ for id_ in doubtful if not all(map(access[id_].allows, wanted[id_]))]
    return denied


def check_capacity(inboxes: InboxSet) -> list[Finding]:
    """Find the inboxes in which a project is at least 80% full, fullest first."""
    server_limit, shares = context(inboxes.session).limits.max_pending, dict[Finding, float]()
    unusual = inboxes.unusual_settings if inboxes.depths else {}
    for depth in inboxes.depths:
        total, settings = depth.total, unusual.get(depth.recipient_id)
        limit = (
            min(settings.max_pending or server_limit, server_limit) if settings else server_limit
        )
        may_be_full = total.pending + total.scheduled >= NEARLY_FULL * limit
        is_full = may_be_full and depth.unsettled >= NEARLY_FULL * limit
        if is_full and not (settings and settings.status is ClientStatus.REMOVED):
            finding = Finding(Reason.FULL, depth.recipient_id, events=depth.unsettled)
            shares[finding] = depth.unsettled / limit
    return sorted(shares, key=lambda finding: -shares[finding])


def check_callbacks(inboxes: InboxSet) -> list[Finding]:
    """Find the agents with a callback that is paused, or is slowed down while events wait."""
    return [
        Finding(Reason.CALLBACK, agent_id)
        for agent_id in list_agents_with_failing_callback(inboxes.execute(_select_failing))
        if inboxes.get_settings(agent_id).may_work
    ]


def _select_failing(inboxes: Selection) -> AnySelect:
    return select_failing().where(inboxes.includes(Callback.tenant_id, Callback.agent_id))


def check_pauses(inboxes: InboxSet) -> list[Finding]:
    """Find the paused inboxes that have pending events."""
    unusual = inboxes.unusual_settings if inboxes.depths else {}
    return [
        Finding(Reason.PAUSED, depth.recipient_id)
        for depth in inboxes.depths
        if (settings := unusual.get(depth.recipient_id))
        and settings.paused
        and settings.status is ClientStatus.ACTIVE
        and depth.total.pending
    ]


def check_outages(inboxes: InboxSet, backlogs: Backlogs) -> list[Finding]:
    """Find the agents that have work, and have reported an outage for 15 minutes, longest first."""
    times = {"began": inboxes.now - LONG_OUTAGE, "since": inboxes.now - MAX_REPORT_GAP}
    return [
        Finding(Reason.OUTAGE, agent_id, started_at)
        for agent_id, started_at in inboxes.execute(_select_outages, None, **times)
        if agent_id in backlogs and inboxes.get_settings(agent_id).may_work
    ]


def _select_outages(inboxes: Selection) -> AnySelect:
    outage = InboxOutage
    return (
        select(outage.recipient_id, outage.started_at)
        .where(inboxes.includes(outage.tenant_id, outage.recipient_id))
        .where(outage.started_at <= bindparam("began"), outage.reported_at > bindparam("since"))
        .order_by(outage.started_at)
    )


def check_stuck_events(inboxes: InboxSet) -> list[Finding]:
    """Find the events that keep reporting an outage while others succeed. They use no attempts."""
    return [
        Finding(Reason.STUCK, agent_id, since)
        for agent_id, since in inboxes.execute(_select_stuck, since=inboxes.now - MAX_REPORT_GAP)
        if inboxes.get_settings(agent_id).may_work
    ]


def _select_stuck(inboxes: Selection) -> AnySelect:
    outage, event = InboxOutage, InboxEvent
    return (
        select(outage.recipient_id, event.first_claimed_at)
        .join_from(outage, event, event.event_id == outage.stuck_event_id)
        .where(inboxes.includes(outage.tenant_id, outage.recipient_id))
        .where(event.claimed_at > bindparam("since"))
        .where(event.state.not_in([state.value for state in ENDED_STATES]))
    )


def check_offline(
    inboxes: InboxSet, backlogs: Backlogs, symptoms: Sequence[Finding]
) -> list[Finding]:
    """Find the agents that may sleep, and whose absence explains their first symptom.

    A short absence explains expired leases. Only a long one explains overdue work, because an agent may
    poll every few minutes.
    """
    now, first = inboxes.now, dict[bytes, Reason]()
    for finding in symptoms:
        first.setdefault(finding.agent_id, finding.reason)
    with_pending = {depth.recipient_id for depth in inboxes.depths if depth.pending_groups}
    candidates = [
        agent_id
        for agent_id, symptom in first.items()
        if agent_id in with_pending
        and _may_come_from_sleep(symptom, backlogs[agent_id], now)
        and not inboxes.get_settings(agent_id).max_wait_seconds
    ]
    if not candidates:
        return []
    has_callback = select(Callback.callback_id).where(
        Callback.agent_id == Client.principal_id,
        Callback.status.in_((CallbackStatus.ACTIVE, CallbackStatus.SUSPENDED)),
    )
    query = (
        select(Client.principal_id, Presence.requested_at > now - SLEEP_GAP)
        .outerjoin(Client.presence)
        .where(inboxes.select(candidates).includes(Client.tenant_id, Client.principal_id))
        .where(Client.status == ClientStatus.ACTIVE, is_away(now), ~has_callback.exists())
    )
    may_poll = dict(inboxes.session.execute(query).all())
    return [
        Finding(Reason.OFFLINE, agent_id)
        for agent_id in candidates
        if agent_id in may_poll and (first[agent_id] is Reason.FAILING or not may_poll[agent_id])
    ]


def _may_come_from_sleep(symptom: Reason, backlog: Backlog, now: datetime) -> bool:
    if symptom is Reason.FAILING:
        return 2 * sum(each.lapses for each in backlog.retries) > backlog.retry_count
    return symptom is Reason.OVERDUE and not (backlog.runs and backlog.runs.leased_until > now)
