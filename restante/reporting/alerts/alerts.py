"""Find the problems that a tenant's members should look at first.

These are causes of quarantine, refused agents and webhooks, schedules that paused themselves, long
outages, ending logins, a full disk, and inboxes that are nearly full, growing, stalled or unattended.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from itertools import compress

from sqlalchemy import bindparam, func, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import load_agents
from restante.accounts.projects import load_projects
from restante.auth.access import load_claimable_projects, load_unhindered_projects
from restante.auth.ending_logins import list_ending_logins
from restante.bulk.remaining import list_stopped_jobs
from restante.callbacks import callbacks
from restante.callbacks.monitoring.health import UnhealthyCallbacks, list_unhealthy
from restante.context import context
from restante.coordination.assignment_listing import count_unroutable
from restante.inbox.events.indexes import AT_ONCE, select_events
from restante.inbox.leasing.claim_order import select_claimable
from restante.inbox.reading.event_filter import EventFilter
from restante.inbox.reading.stuck_events import StuckEvent, list_stuck_events
from restante.inbox.state.outages import LONG_OUTAGE, MAX_REPORT_GAP
from restante.lifecycle import ClaimEnd, State, Status
from restante.models.accounts import Client, ClientStatus
from restante.models.auth import Login
from restante.models.bulk import BulkJob
from restante.models.callbacks import Callback, CallbackStatus
from restante.models.inbox import (
    EventFailure,
    Inbox,
    InboxEvent,
    InboxOutage,
    LeaseEntry,
    TimerEntry,
)
from restante.models.outboxes import OutboxReport
from restante.models.schedules import Schedule
from restante.models.stats import Sample
from restante.models.types import not_null
from restante.permissions.roles import Permission, role_allows
from restante.quarantine.causes import FailureCause, list_groups
from restante.reporting.alerts.outboxes import list_failing_outboxes
from restante.reporting.inboxes import overviews as inbox_reports
from restante.reporting.inboxes.waits import Wait, WaitReason, list_waits, load_access
from restante.reporting.stats.depths import INBOXES_PER_BATCH, InboxDepth, measure_tenant
from restante.reporting.stats.samples import GLOBAL_SCOPE, Measure
from restante.reporting.stats.slots import QUARTER_HOUR, slot_start
from restante.reporting.stats.snapshot import DepthSnapshot
from restante.schedules.manage import list_self_paused
from restante.sources.counts import RefusingSource, list_refusing_sources
from restante.storage.clock import database_now
from restante.storage.diagnostics import LowDisk, find_low_disk
from restante.storage.repeated_select import RepeatedSelect, Values

MAX_NEARLY_FULL = 20


@dataclass(frozen=True, slots=True)
class NearlyFullInbox:
    """An inbox that has `unsettled` events in one project, close to its `limit`."""

    agent: Client
    unsettled: int
    limit: int


def _list_nearly_full(
    session: Session, tenant_id: bytes, depths: Sequence[InboxDepth]
) -> list[NearlyFullInbox]:
    """Return up to 20 inboxes that are at least 80% full, fullest first."""
    default_limit = context(session).limits.max_pending
    is_removed = Client.status == ClientStatus.REMOVED
    exceptions = select(Client.principal_id, Client.max_pending, is_removed).where(
        Client.tenant_id == tenant_id, (Client.max_pending < default_limit) | is_removed
    )
    limits = {
        id_: None if removed else limit for id_, limit, removed in session.execute(exceptions)
    }
    full = {
        depth.recipient_id: (depth.unsettled, limit)
        for depth in depths
        if (limit := limits.get(depth.recipient_id, default_limit))
        and depth.unsettled >= inbox_reports.NEARLY_FULL * limit
    }
    ids = sorted(full, key=lambda id_: -full[id_][0] / full[id_][1])[:MAX_NEARLY_FULL]
    return [NearlyFullInbox(a, *full[a.id]) for a in load_agents(session, tenant_id, ids)]


STALL_THRESHOLD = timedelta(minutes=1)
"""An active agent claims an available event sooner than this."""
SCAN_LIMIT = 100
"""The number of events to scan at the head of each queue."""


@dataclass(frozen=True, slots=True)
class StalledEvents:
    """An inbox's events whose lease expired and that were not claimed again, earliest at `since`."""

    inbox: inbox_reports.InboxOverview
    count: int
    since: datetime

    @property
    def is_capped(self) -> bool:
        return self.count >= SCAN_LIMIT


def list_stalled_events(
    session: Session, admin: AdminCaller, overviews: Sequence[inbox_reports.InboxOverview]
) -> list[StalledEvents]:
    """Return the given inboxes that have stalled events, longest wait first.

    Claims take the lowest sequence number of each priority first, so events that were claimed
    before are at the head of their project's queue. Scanning the head is enough.
    """
    admin.require(Permission.EVENTS_READ)
    tenant_id = admin.tenant_id
    projects = [item.id for item in load_projects(session, tenant_id).values()]
    cutoff = database_now(session) - STALL_THRESHOLD
    busy = {
        item.agent.id: item
        for item in overviews
        if not item.outage and (item.counts[Status.PENDING] or item.counts[Status.CLAIMED])
    }
    inboxes: list[Values] = [{"recipient": id_, "before": cutoff} for id_ in busy]
    with_failures = (
        session.scalars(_WITH_FAILURES, {"recipients": list(busy)}).all() if busy else ()
    )
    failed = [inbox for inbox in inboxes if inbox["recipient"] in with_failures]
    queues: list[Values] = [{**inbox, "project": id_} for inbox in failed for id_ in projects]
    leased = list(compress(inboxes, (item.counts[Status.CLAIMED] for item in busy.values())))
    ends = defaultdict[bytes, list[datetime]](list)
    for query, value_sets in ((_EXPIRED_LEASES, leased), (_REQUEUED_AFTER_EXPIRY, queues)):
        for values, rows in zip(value_sets, query.rows_for_each(session, value_sets), strict=True):
            ends[values["recipient"]] += [row[0] for row in rows]
    found = [StalledEvents(busy[id_], len(at), min(at)) for id_, at in ends.items() if at]
    return sorted(found, key=lambda item: item.since)


# Leases that have expired, but that neither maintenance nor a request has processed yet.
_EXPIRED_LEASES = RepeatedSelect(
    select(LeaseEntry.due_at.label("ended_at"))
    .where(
        LeaseEntry.recipient_id == bindparam("recipient"),
        LeaseEntry.due_at <= bindparam("before"),
    )
    .order_by(LeaseEntry.due_at)
    .limit(SCAN_LIMIT)
)
_FIRST_FAILURE = (
    select(EventFailure.event_id)
    .with_hint(EventFailure, "FORCE INDEX (ix_restante_event_failure_by_inbox)", "mysql")
    .where(
        EventFailure.tenant_id == Inbox.tenant_id,
        EventFailure.recipient_id == Inbox.recipient_id,
        EventFailure.quarantined_at.is_(None),
    )
    .limit(1)
)
_WITH_FAILURES = select(Inbox.recipient_id).where(
    Inbox.recipient_id.in_(bindparam("recipients", expanding=True)),
    _FIRST_FAILURE.scalar_subquery().is_not(None),
)
_HEADS = (
    select_claimable(InboxEvent.event_id, InboxEvent.claim_ended_by).limit(SCAN_LIMIT).subquery()
)
_REQUEUED_AFTER_EXPIRY = RepeatedSelect(
    select(EventFailure.failed_at)
    .join_from(_HEADS, EventFailure, EventFailure.event_id == _HEADS.c.event_id)
    .where(
        _HEADS.c.claim_ended_by == ClaimEnd.LEASE_EXPIRED.value,
        EventFailure.failed_at <= bindparam("before"),
    )
)


LONG_WAIT = timedelta(hours=1)
"""Being offline or busy is normal. An agent needs attention once an event has waited this long."""
EXPIRY_WARNING = timedelta(hours=1)
"""An offline agent also needs attention if one of its events expires within this time."""
MAX_INBOXES = 20
MAX_CAUSES = 2
MINOR_CAUSE_SHARE = 0.1
"""A cause with less than this share of the largest cause's events gets no alert of its own."""
MAX_STOPPED_JOBS = 20
MAX_PRODUCERS = 20
"""The limit for the sources, and for the schedules, in an alert."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Alerts:
    """The data behind the overview's alerts. Inbox alerts exclude removed agents.

    Attributes:
        causes: The largest causes of quarantine.
        minor_causes: All other causes.
        inboxes: The deepest inboxes that have unfinished events.
        covers_all_inboxes: No other inbox has unfinished events.
        away: The inboxes whose agent is offline, and whose events have waited for long or
            expire soon.
        first_expiry_at: When the first event in those inboxes expires, if that is soon.
        refused: Those with pending events whose agent the server refuses.
        paused: Those with pending events whose agent is paused.
        without_access: Those with pending events that nobody may claim or answer.
        unclaimed: Those whose agent is connected, and has left an event unclaimed for an hour.
        nearly_full: The nearly full inboxes of the whole tenant.
        outages: The inboxes of the whole tenant with a long outage, longest first.
        stuck_events: The events that keep reporting an outage while others succeed.
        ending_logins: The logins that end within 7 days.
        ended_logins: The logins that have ended, until they are replaced or dismissed.
        low_disk: The disk of a SQLite database, if it is almost full.
        stalled: Expired leases that were not claimed again.
        refusing_sources: The sources that have refused a delivery recently.
        poisoned_outboxes: The reports of outboxes that have poison rows.
        stopped_relays: The reports of outboxes whose relay has stopped.
        paused_schedules: The schedules that paused themselves.
        callbacks: The callbacks that are failing or have failed their challenge.
        stopped_jobs: The redrives that their test event stopped, until someone acts on them.
        growth: The growth of those of `inboxes` that are falling behind, by the agent's public id.
        unroutable: The number of assignments that no agent can take.
        suspended: The suspended callbacks.
        to_approve: The callbacks that await approval, if the reader may approve them.
        depths: The depths of all inboxes that have unfinished events.
    """

    causes: Sequence[FailureCause]
    minor_causes: Sequence[FailureCause]
    inboxes: Sequence[inbox_reports.InboxOverview]
    covers_all_inboxes: bool
    away: Sequence[inbox_reports.InboxOverview]
    first_expiry_at: datetime | None
    refused: Sequence[inbox_reports.InboxOverview]
    paused: Sequence[inbox_reports.InboxOverview]
    without_access: Sequence[inbox_reports.InboxOverview]
    unclaimed: Sequence[inbox_reports.InboxOverview]
    nearly_full: Sequence[NearlyFullInbox]
    outages: Sequence[inbox_reports.InboxOverview]
    stuck_events: Sequence[StuckEvent]
    ending_logins: Sequence[Login]
    ended_logins: Sequence[Login]
    low_disk: LowDisk | None
    stalled: Sequence[StalledEvents]
    refusing_sources: Sequence[RefusingSource]
    poisoned_outboxes: Sequence[OutboxReport]
    stopped_relays: Sequence[OutboxReport]
    paused_schedules: Sequence[Schedule]
    callbacks: UnhealthyCallbacks
    stopped_jobs: Sequence[BulkJob]
    growth: Mapping[str, int]
    unroutable: int
    suspended: Sequence[Callback]
    to_approve: Sequence[Callback]
    depths: Sequence[InboxDepth]

    @property
    def growing(self) -> list[inbox_reports.InboxOverview]:
        """The inboxes that are falling behind, fastest first."""
        found = [item for item in self.inboxes if item.agent.public_id in self.growth]
        return sorted(found, key=lambda item: -self.growth[item.agent.public_id])


def load_alerts(
    session: Session,
    admin: AdminCaller,
    *,
    unroutable: int | None = None,
    snapshot: DepthSnapshot | None = None,
) -> Alerts:
    """Load the tenant's current alerts. Without a `snapshot`, this counts all its unfinished events.

    A caller that has already counted the unroutable assignments passes the count in `unroutable`.
    """
    admin.require(Permission.EVENTS_READ)
    groups = list_groups(session, admin, EventFilter())
    causes = [c for c in groups[:MAX_CAUSES] if c.count >= MINOR_CAUSE_SHARE * groups[0].count]
    if len(groups) == len(causes) + 1:  # Merging a single cause would save no row.
        causes = groups
    now = database_now(session)
    measure = measure_tenant if snapshot is None else snapshot.measure_tenant
    depths = measure(session, admin.tenant_id)
    depths.sort(key=lambda depth: (-depth.total.pending, -depth.total.claimed, depth.recipient_id))
    ids = [depth.recipient_id for depth in depths]
    held_ids = _load_held_ids(session, admin.tenant_id, depths, now, snapshot)
    held_ids = held_ids | _load_refused_ids(session, admin.tenant_id, depths)
    others = [agent_id for agent_id in ids[MAX_INBOXES:] if agent_id in held_ids]
    agents = load_agents(session, admin.tenant_id, ids[:MAX_INBOXES] + others)
    current = depths if snapshot is None else None  # A snapshot may lack the latest completions.
    checked = inbox_reports.load_overviews(session, agents, now, current)
    overviews = checked[:MAX_INBOXES]
    not_removed = [item for item in checked if item.agent.status is not ClientStatus.REMOVED]
    waiting = [overview for overview in not_removed if overview.counts[Status.PENDING]]
    active = [item for item in waiting if item.agent.status is ClientStatus.ACTIVE]
    accepted = [item for item in waiting if not item.refusal]
    held = partial(_narrow, accepted, list_waits(session, admin.tenant_id, accepted))
    claimable = held(WaitReason.AGENT)
    overdue = [item for item in claimable if now - not_null(item.oldest_pending_at) >= LONG_WAIT]
    offline = [item for item in claimable if not item.can_claim(now)]
    expiries = load_near_expiries(session, [item.agent.id for item in offline], now)
    review = partial(callbacks.list_for_review, session, admin, limit=callbacks.COUNT_CAP + 1)
    can_approve = admin.role and role_allows(admin.role, Permission.CALLBACKS_WRITE)
    logins = list_ending_logins(session, admin, limit=MAX_INBOXES)
    outboxes = list_failing_outboxes(session, admin.tenant_id, now)
    return Alerts(
        causes=causes,
        minor_causes=groups[len(causes) :],
        inboxes=overviews,
        covers_all_inboxes=len(ids) <= MAX_INBOXES,
        away=[item for item in offline if item.agent.id in expiries or item in overdue],
        unclaimed=[item for item in overdue if item.can_claim(now)],
        first_expiry_at=min(expiries.values(), default=None),
        nearly_full=_list_nearly_full(session, admin.tenant_id, depths),
        outages=_list_long_outages(session, admin.tenant_id, now, current),
        stuck_events=list_stuck_events(session, admin.tenant_id, now, limit=MAX_INBOXES),
        ending_logins=sorted(
            (login for login in logins if not login.has_ended(now)),
            key=lambda login: login.expires_at,
        ),
        ended_logins=[login for login in logins if login.has_ended(now)],
        low_disk=find_low_disk(session.connection().engine),
        stalled=list_stalled_events(session, admin, not_removed),
        refused=[item for item in waiting if item.refusal],
        paused=[item for item in active if item.agent.paused],
        without_access=held(WaitReason.ACCESS),
        refusing_sources=list_refusing_sources(session, admin, limit=MAX_PRODUCERS),
        poisoned_outboxes=[report for report in outboxes if report.poison],
        stopped_relays=[report for report in outboxes if report.has_stopped(now)],
        paused_schedules=list_self_paused(session, admin, limit=MAX_PRODUCERS),
        callbacks=list_unhealthy(session, admin),
        stopped_jobs=list_stopped_jobs(session, admin, limit=MAX_STOPPED_JOBS),
        growth=load_growing_inboxes(session, overviews),
        unroutable=count_unroutable(session, admin) if unroutable is None else unroutable,
        suspended=review(status=CallbackStatus.SUSPENDED).items,
        to_approve=review(status=CallbackStatus.PENDING_APPROVAL).items if can_approve else (),
        depths=depths,
    )


def _load_refused_ids(
    session: Session, tenant_id: bytes, depths: Sequence[InboxDepth]
) -> set[bytes]:
    """Return the ids of up to MAX_INBOXES refused agents that have pending events."""
    refused = inbox_reports.list_refused_ids(session, tenant_id)
    found = [d.recipient_id for d in depths if d.recipient_id in refused and d.total.pending]
    return set(found[:MAX_INBOXES])


def _load_held_ids(
    session: Session,
    tenant_id: bytes,
    depths: Sequence[InboxDepth],
    now: datetime,
    snapshot: DepthSnapshot | None,
) -> set[bytes]:
    """Return the ids of the inboxes to check even if they are not among the deepest.

    The search checks every agent that has pending events, so with a snapshot it runs only as often as a
    full count.
    """
    quarter = slot_start(now, QUARTER_HOUR)
    searches = {} if snapshot is None else snapshot.held
    searched_in, found = searches.get(tenant_id, (None, set()))
    if searched_in != quarter:
        held = _list_held_agents(session, tenant_id, depths[MAX_INBOXES:], now)
        # Others can overtake the deepest inboxes before the next search.
        found = set(held) | {depth.recipient_id for depth in depths[:MAX_INBOXES]}
        searches[tenant_id] = quarter, found
    return found


def _list_held_agents(
    session: Session, tenant_id: bytes, depths: Sequence[InboxDepth], now: datetime
) -> list[bytes]:
    """Return the ids of those inboxes that may need attention, up to MAX_INBOXES for each cause.

    Explaining the waits of every inbox would be too slow, so a few queries narrow them down first.
    """
    pending = [depth for depth in depths if depth.pending_groups]
    if not pending:
        return []
    queues = {
        depth.recipient_id: {
            g.project_id for g in depth.pending_groups if g.state == State.CLAIMABLE
        }
        for depth in pending
    }
    obstacles = _load_obstacles(session, tenant_id, queues)
    values = {"tenant": tenant_id, "after": AT_ONCE, "until": now + EXPIRY_WARNING}
    with_timers = set(session.scalars(_WITH_NEAR_TIMERS, values))
    by_cause = defaultdict[str | None, list[bytes]](list)
    for depth in pending:
        agent_id = depth.recipient_id
        if agent_id in obstacles:
            by_cause[obstacles[agent_id]].append(agent_id)
        elif queues[agent_id] and agent_id in with_timers:
            by_cause["expiring"].append(agent_id)
        elif queues[agent_id] and now - (depth.total.oldest_at or now) >= LONG_WAIT:
            by_cause["overdue"].append(agent_id)
    return [id_ for cause, found in by_cause.items() if cause for id_ in found[:MAX_INBOXES]]


def _load_obstacles(
    session: Session, tenant_id: bytes, queues: Mapping[bytes, set[bytes]]
) -> dict[bytes, str | None]:
    """Return why no worker can claim an agent's `queues` (project ids), for the agents where none can.

    The cause is None if that is no problem, because the agent is removed or people answer for it.
    """
    unhindered = load_unhindered_projects(session, tenant_id)
    unusual = [id_ for id_ in queues if id_ not in unhindered or queues[id_] - unhindered[id_]]
    obstacles: dict[bytes, str | None] = dict.fromkeys(unusual)
    for start in range(0, len(unusual), INBOXES_PER_BATCH):
        rows = session.execute(_AGENTS, {"ids": unusual[start : start + INBOXES_PER_BATCH]})
        agents = {row.principal_id: row for row in rows}
        claiming_ids = [agent_id for agent_id, agent in agents.items() if agent.may_claim]
        denied = _list_denied(
            session, tenant_id, {id_: queues[id_] for id_ in agents}, claiming_ids
        )
        for agent_id, agent in agents.items():
            if agent_id in denied:
                obstacles[agent_id] = "unanswerable" if agent.answered_by_people else "access"
            elif agent.paused:
                obstacles[agent_id] = "paused"
            elif not agent.answered_by_people:
                del obstacles[agent_id]
    return obstacles


def _list_denied(
    session: Session,
    tenant_id: bytes,
    queues: Mapping[bytes, set[bytes]],
    claiming_ids: list[bytes],
) -> set[bytes]:
    """Return the agents in whose `queues` (project ids) some events cannot be handled by anyone.

    The credentials of `claiming_ids` clear most agents, so only the others are loaded.
    """
    allowed = load_claimable_projects(session, tenant_id, claiming_ids)
    doubtful = [id_ for id_, wanted in queues.items() if not wanted.issubset(allowed.get(id_, ()))]
    if not doubtful:
        return set()
    access = load_access(session, tenant_id, load_agents(session, tenant_id, doubtful))
    return {id_ for id_ in doubtful if not all(map(access[id_].allows, queues[id_]))}


_AGENTS = select(
    Client.principal_id,
    Client.paused,
    Client.answered_by_people,
    ((Client.status == ClientStatus.ACTIVE) & ~Client.answered_by_people).label("may_claim"),
).where(
    Client.principal_id.in_(bindparam("ids", expanding=True)), Client.status != ClientStatus.REMOVED
)
_WITH_NEAR_TIMERS = (
    select(TimerEntry.recipient_id)
    .join(Inbox, Inbox.recipient_id == TimerEntry.recipient_id)
    .where(Inbox.tenant_id == bindparam("tenant"))
    .where(TimerEntry.due_at > bindparam("after"), TimerEntry.due_at <= bindparam("until"))
    .distinct()
)


def _narrow(
    inboxes: Sequence[inbox_reports.InboxOverview],
    waits: Mapping[bytes, Sequence[Wait]],
    reason: WaitReason,
) -> list[inbox_reports.InboxOverview]:
    """Return the inboxes in which events wait for a reason, each with the start of that wait."""
    return [
        replace(item, oldest_pending_at=wait.since)
        for item in inboxes
        for wait in waits[item.agent.id]
        if wait.reason is reason
    ]


def _list_long_outages(
    session: Session, tenant_id: bytes, now: datetime, depths: Sequence[InboxDepth] | None
) -> list[inbox_reports.InboxOverview]:
    query = (
        select(InboxOutage.recipient_id)
        .where(
            InboxOutage.tenant_id == tenant_id,
            InboxOutage.started_at <= now - LONG_OUTAGE,
            InboxOutage.reported_at > now - MAX_REPORT_GAP,
        )
        .order_by(InboxOutage.started_at)
        .limit(SCAN_LIMIT)  # Some of these inboxes may be empty or paused by now.
    )
    agents = load_agents(session, tenant_id, session.scalars(query).all())
    overviews = inbox_reports.load_overviews(session, agents, now, depths)
    return [item for item in overviews if item.outage][:MAX_INBOXES]


def load_near_expiries(
    session: Session, recipient_ids: Sequence[bytes], now: datetime
) -> dict[bytes, datetime]:
    """Return when each inbox's first pending event expires, if that is within EXPIRY_WARNING."""
    until = now + EXPIRY_WARNING
    values = [{"recipient": id_, "after": AT_ONCE, "until": until} for id_ in recipient_ids]
    return {
        id_: min(times)
        for id_, rows in zip(recipient_ids, _TIMERS.rows_for_each(session, values), strict=True)
        if (times := [row.expires_at for row in rows if row.expires_at and row.expires_at <= until])
    }


_TIMERS = RepeatedSelect(
    select_events(TimerEntry.__table__, InboxEvent.expires_at)
    .where(TimerEntry.recipient_id == bindparam("recipient"))
    .where(TimerEntry.due_at > bindparam("after"), TimerEntry.due_at <= bindparam("until"))
    .order_by(TimerEntry.due_at)
    .limit(SCAN_LIMIT)
)


GROWTH_PERIOD = timedelta(minutes=15)
BASELINE_TOLERANCE = timedelta(minutes=5)
"""How much older than GROWTH_PERIOD the baseline sample may be."""
MIN_GROWTH = 100
MIN_GROWTH_RATIO = 0.2


def load_growing_inboxes(
    session: Session, overviews: Sequence[inbox_reports.InboxOverview]
) -> dict[str, int]:
    """Return the growth in pending events over 15 minutes, by the agent's public id.

    An inbox is included if it grew by at least 20% and 100 events. Only inboxes that were among the
    deepest 15 minutes ago have a baseline sample, so others are never included.
    """
    baseline_time = database_now(session) - GROWTH_PERIOD
    sampled_at = select(func.max(Sample.sampled_at)).where(
        Sample.sampled_at <= baseline_time,
        Sample.sampled_at > baseline_time - BASELINE_TOLERANCE,
        Sample.scope == GLOBAL_SCOPE,
        Sample.measure == Measure.PENDING,
    )
    depths = select(Sample.scope, Sample.amount).filter_by(measure=Measure.PENDING)
    rows = session.execute(depths.filter_by(sampled_at=session.scalar(sampled_at)))
    baselines: Mapping[str, float] = {row.scope: row.amount for row in rows}
    growth = {}
    for overview in overviews:
        if overview.outage and overview.outage.started_at <= baseline_time:
            continue  # The outage explains the growth, and has its own alert.
        pending, baseline = overview.counts[Status.PENDING], baselines.get(overview.agent.public_id)
        if baseline is not None and pending - baseline >= max(
            MIN_GROWTH, MIN_GROWTH_RATIO * baseline
        ):
            growth[overview.agent.public_id] = round(pending - baseline)
    return growth
