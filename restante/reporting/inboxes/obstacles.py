"""Find the causes that need a person before any symptom appears.

Such a cause cannot end by itself, or is about to lose events. Any other cause needs no rule here,
because `symptoms` finds its inbox.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial

from sqlalchemy import select

from restante.accounts.clients import load_agents
from restante.auth.access import load_claimable_projects, load_unhindered_projects
from restante.callbacks.monitoring.health import list_agents_with_failing_callback
from restante.context import context
from restante.inbox.state.outages import LONG_OUTAGE, MAX_REPORT_GAP
from restante.lifecycle import ENDED_STATES, State
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.callbacks import Callback, CallbackStatus
from restante.models.inbox import InboxEvent, InboxOutage, Presence
from restante.models.types import not_null
from restante.notifications.presence import CREDENTIAL_CAUSES, SLEEP_GAP
from restante.reporting.inboxes.activity import AwakePeriods
from restante.reporting.inboxes.findings import (
    Finding,
    InboxSet,
    Trouble,
    always,
    iter_batches,
    never,
)
from restante.reporting.inboxes.overviews import NEARLY_FULL, is_away
from restante.reporting.inboxes.queues import LONG_WAIT, list_with_near_timers, load_near_expiries
from restante.reporting.inboxes.refusals import RESTART_TIME, list_refused
from restante.reporting.inboxes.waits import load_access
from restante.reporting.stats.depths import EMPTY, INBOXES_PER_BATCH, InboxDepth

PRESENCE_LAG = timedelta(minutes=1)
"""How long after a request the agent's presence may be written."""
_CLAIMABLE = State.CLAIMABLE.value


def check_refusals(inboxes: InboxSet) -> list[Finding]:
    """Find the agents that the server refuses. A restart with a new secret notifies nobody."""
    now, findings = inboxes.now, []
    refused = list_refused(inboxes.session, not_null(inboxes.tenant_id), PrincipalKind.AGENT)
    totals = {depth.recipient_id: depth.total for depth in inboxes.depths} if refused else {}
    for item in refused:
        agent, depth = item.client, totals.get(item.client.id, EMPTY)
        if inboxes.agent_ids is not None and agent.id not in inboxes.agent_ids:
            continue
        only_publishes = agent.polled_at is None and item.refusal.cause in CREDENTIAL_CAUSES
        if depth.oldest_at:
            is_due = now - depth.oldest_at >= RESTART_TIME
        else:
            is_due = only_publishes and item.is_locked_out(now)
        if depth.backlog or item.refusal.is_recent(now):
            findings.append(Finding(Trouble.REFUSED, agent.id, always if is_due else never))
    return findings


def check_access(inboxes: InboxSet, *, only_due: bool) -> list[Finding]:
    """Find the inboxes with events that nobody may claim or answer.

    Args:
        only_due: Skip the agents that may still be being set up. This saves most of the work.
    """
    cutoff, unusual = inboxes.now - LONG_WAIT, inboxes.unusual_settings
    wanted, due_ids = dict[bytes, set[bytes]](), set[bytes]()
    for depth in inboxes.depths:
        agent_id, projects = depth.recipient_id, _list_projects(depth)
        settings = unusual.get(agent_id)
        if not projects or (settings and settings.status is ClientStatus.REMOVED):
            continue
        if not_null(depth.total.oldest_at) <= cutoff or (settings and not settings.may_claim):
            due_ids.add(agent_id)
        if agent_id in due_ids or not only_due:
            wanted[agent_id] = projects
    return [
        Finding(
            Trouble.UNANSWERABLE
            if inboxes.get_settings(id_).answered_by_people
            else Trouble.ACCESS,
            id_,
            always if id_ in due_ids else never,
        )
        for id_ in _list_denied(inboxes, wanted)
    ]


def _list_projects(depth: InboxDepth) -> set[bytes]:
    """Return the ids of the projects in which an inbox has claimable events."""
    return {group.project_id for group in depth.pending_groups if group.state == _CLAIMABLE}


def _list_denied(inboxes: InboxSet, wanted: Mapping[bytes, set[bytes]]) -> list[bytes]:
    """Return the agents for which nobody can handle the events of a wanted project, by its id.

    Each step clears most agents with less work than the next.
    """
    session, tenant_id, denied = inboxes.session, not_null(inboxes.tenant_id), list[bytes]()
    if len(wanted) > INBOXES_PER_BATCH:
        usual = load_unhindered_projects(session, tenant_id)
        wanted = {
            id_: each for id_, each in wanted.items() if not each.issubset(usual.get(id_, ()))
        }
    for ids in iter_batches(wanted):
        claiming_ids = [id_ for id_ in ids if inboxes.get_settings(id_).may_claim]
        allowed = load_claimable_projects(session, tenant_id, claiming_ids)
        if doubtful := [id_ for id_ in ids if not wanted[id_].issubset(allowed.get(id_, ()))]:
            access = load_access(session, tenant_id, load_agents(session, tenant_id, doubtful))
            denied += [id_ for id_ in doubtful if not all(map(access[id_].allows, wanted[id_]))]
    return denied


def check_capacity(inboxes: InboxSet) -> list[Finding]:
    """Find the inboxes in which a project is at least 80% full, fullest first."""
    server_limit, findings = context(inboxes.session).limits.max_pending, []
    for depth in inboxes.depths:
        settings = inboxes.get_settings(agent_id := depth.recipient_id)
        limit = min(settings.max_pending or server_limit, server_limit)
        may_be_full = depth.total.pending + depth.total.scheduled >= NEARLY_FULL * limit
        is_full = may_be_full and depth.unsettled >= NEARLY_FULL * limit
        if is_full and settings.status is not ClientStatus.REMOVED:
            findings.append(
                Finding(Trouble.FULL, agent_id, always, events=depth.unsettled, max_pending=limit)
            )
    return sorted(findings, key=lambda finding: -finding.events / finding.max_pending)


def check_callbacks(inboxes: InboxSet) -> list[Finding]:
    """Find the agents with a callback that is paused or slowed down."""
    is_included = inboxes.includes(Callback.tenant_id, Callback.agent_id)
    return [
        Finding(Trouble.CALLBACK, agent_id, always)
        for agent_id in list_agents_with_failing_callback(inboxes.session, is_included)
        if inboxes.get_settings(agent_id).may_work
    ]


def check_pauses(inboxes: InboxSet) -> list[Finding]:
    """Find the paused inboxes that have pending events."""
    return [
        Finding(Trouble.PAUSED, depth.recipient_id, always)
        for depth in inboxes.depths
        if (settings := inboxes.get_settings(depth.recipient_id)).paused
        and settings.status is ClientStatus.ACTIVE
        and depth.total.pending
    ]


def check_outages(inboxes: InboxSet) -> list[Finding]:
    """Find the agents that have reported an outage for 15 minutes, longest first."""
    outage, now = InboxOutage, inboxes.now
    query = (
        select(outage.recipient_id, outage.started_at, outage.reported_at)
        .where(inboxes.includes(outage.tenant_id, outage.recipient_id))
        .where(outage.started_at <= now - LONG_OUTAGE, outage.reported_at > now - MAX_REPORT_GAP)
        .order_by(outage.started_at)
    )
    if not (rows := inboxes.session.execute(query).all()):
        return []
    busy = {depth.recipient_id for depth in inboxes.depths if depth.total.backlog}
    awake = AwakePeriods(inboxes.session, now, [row.recipient_id for row in rows])

    def is_due(agent_id: bytes, started_at: datetime, reported_at: datetime) -> bool:
        is_since_sleep = reported_at >= awake.get_woke_at(agent_id) - PRESENCE_LAG
        return is_since_sleep and awake.has_lasted(agent_id, started_at, LONG_OUTAGE)

    return [
        Finding(Trouble.OUTAGE, id_, partial(is_due, id_, not_null(started_at), reported_at))
        for id_, started_at, reported_at in rows
        if id_ in busy and inboxes.get_settings(id_).may_work
    ]


def check_stuck_events(inboxes: InboxSet) -> list[Finding]:
    """Find the events that keep reporting an outage while others succeed. They use no attempts."""
    outage, event = InboxOutage, InboxEvent
    query = (
        select(outage.recipient_id, event.event_id, event.first_claimed_at)
        .join_from(outage, event, event.event_id == outage.stuck_event_id)
        .where(inboxes.includes(outage.tenant_id, outage.recipient_id))
        .where(event.claimed_at > inboxes.now - MAX_REPORT_GAP)
        .where(event.state.not_in([state.value for state in ENDED_STATES]))
    )
    rows = inboxes.session.execute(query).all()
    awake = AwakePeriods(inboxes.session, inboxes.now, [row.recipient_id for row in rows])
    return [
        Finding(
            Trouble.STUCK,
            agent_id,
            partial(awake.has_lasted, agent_id, not_null(since), LONG_OUTAGE),
            at=since,
            event_id=event_id,
        )
        for agent_id, event_id, since in rows
        if inboxes.get_settings(agent_id).may_work
    ]


def check_offline(inboxes: InboxSet, symptoms: Sequence[Finding]) -> list[Finding]:
    """Find the offline agents whose pending events expire soon, or have a symptom that sleep explains.

    Only an expiry is urgent. An agent that polls every few minutes is not offline for long enough to
    explain an overdue event.
    """
    session, now = inboxes.session, inboxes.now
    waiting = {depth.recipient_id: depth for depth in inboxes.depths if depth.pending_groups}
    explained = [
        each
        for each in symptoms
        if each.agent_id in waiting and (each.trouble is Trouble.OVERDUE or each.are_lapses)
    ]
    timed = list_with_near_timers(inboxes) & waiting.keys() if waiting else set()
    timed = {agent_id for agent_id in timed if _list_projects(waiting[agent_id])}
    if not (candidates := timed.union(each.agent_id for each in explained)):
        return []
    has_callback = select(Callback.callback_id).where(
        Callback.agent_id == Client.principal_id,
        Callback.status.in_((CallbackStatus.ACTIVE, CallbackStatus.SUSPENDED)),
    )
    query = (
        select(Client.principal_id, Presence.requested_at > now - SLEEP_GAP)
        .outerjoin(Client.presence)
        .where(inboxes.includes(Client.tenant_id, Client.principal_id, candidates))
        .where(Client.status == ClientStatus.ACTIVE, is_away(now), ~has_callback.exists())
    )
    may_poll = dict(session.execute(query).all())
    expiries = load_near_expiries(session, sorted(timed & may_poll.keys()), now)
    asleep = [
        each.agent_id
        for each in explained
        if each.agent_id in may_poll and (each.are_lapses or not may_poll[each.agent_id])
    ]
    return [
        Finding(Trouble.OFFLINE, id_, always if id_ in expiries else never, at=expiries.get(id_))
        for id_ in dict.fromkeys([*sorted(expiries, key=expiries.__getitem__), *asleep])
    ]
