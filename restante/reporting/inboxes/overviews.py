"""List a tenant's inboxes with their event counts and open streams.

The counts of an inbox stop at `INBOX_COUNT_CAP`. Sorting or filtering by depth counts all of the
tenant's unfinished events, and the page then uses those counts.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any

from sqlalchemy import (
    ColumnElement,
    Integer,
    Select,
    and_,
    bindparam,
    case,
    exists,
    func,
    not_,
    or_,
    select,
    true,
)
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import load_agents, read_client
from restante.accounts.grants import has_grant, load_grants_by_principal
from restante.accounts.projects import load_projects
from restante.context import context
from restante.ids import Prefix, parse_id
from restante.inbox.events.indexes import select_in_states
from restante.inbox.events.rows import select_by_pk
from restante.inbox.reading.event_counts import oldest_pending_at
from restante.inbox.reading.presence import has_active_callback
from restante.inbox.state.capacity import select_inbox_limit
from restante.inbox.state.outages import MAX_REPORT_GAP
from restante.lifecycle import PENDING_STATES, State, Status
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.callbacks import Callback, CallbackStatus, Circuit
from restante.models.inbox import (
    AgentRefusal,
    Inbox,
    InboxEvent,
    InboxOutage,
    LeaseEntry,
    Presence,
    QueueEntry,
    ScheduledEvent,
)
from restante.models.notifications import Node, OpenStream
from restante.notifications.registry import MAX_STREAMS_PER_AGENT, NODE_TIMEOUT
from restante.permissions.roles import Permission
from restante.permissions.scopes import ProjectScope, ScopeAction
from restante.reporting.inboxes.refusals import (
    REFUSAL_IS_CURRENT,
    CurrentRefusal,
    select_delivered_at,
)
from restante.reporting.stats.depths import (
    FIRST_EVENT_COLUMNS,
    InboxDepth,
    PendingGroup,
    measure_tenant,
)
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.loading import select_count
from restante.storage.repeated_select import RepeatedSelect, Values

INBOX_COUNT_CAP = 10_000
ONLINE_WINDOW = timedelta(seconds=90)
"""Filters and alerts count an agent without a stream as online for this long after a claim.

The API's presence waits longer, because it also decides where work is routed.
"""


@dataclass(frozen=True, slots=True)
class Outage:
    """An outage that an agent is waiting out. `reason` is its own text, or None if it was erased."""

    started_at: datetime
    reported_at: datetime
    reason: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxOverview:
    """An agent and the contents of its inbox.

    Attributes:
        has_callback: The agent has an active callback that is not paused, and holds back no event.
        callback_status: `active` if any of its callbacks is, or else `suspended`,
            `pending_approval` or `challenge_failed`. None if it has no such callback.
        counts: The events in each unfinished status, up to INBOX_COUNT_CAP + 1.
        pending_groups: They cover at least the pending events in `counts`.
        outage: The outage that holds up the events, unless the agent is paused or not active.
        refusal: Why the server refuses the agent, unless the agent is not active.
        last_seen_at: The agent's last request, or the last event that its callback has accepted.
        depth: The exact counts by project, if they were measured anyway.
    """

    agent: Client
    streams: int
    has_callback: bool
    callback_status: str | None
    counts: Mapping[Status, int]
    pending_groups: Sequence[PendingGroup]
    oldest_pending_at: datetime | None
    outage: Outage | None
    refusal: CurrentRefusal | None
    last_seen_at: datetime | None
    depth: InboxDepth | None = None

    def can_claim(self, now: datetime) -> bool:
        """Return whether the agent is online, and is not paused, disabled, refused or in an outage."""
        agent = self.agent
        if agent.status is not ClientStatus.ACTIVE or agent.paused or self.refusal or self.outage:
            return False
        has_just_claimed = agent.polled_at is not None and now - agent.polled_at < ONLINE_WINDOW
        return bool(self.streams) or self.has_callback or has_just_claimed


def read_inbox(session: Session, admin: AdminCaller, public_id: str) -> InboxOverview:
    """Return the overview of one agent's inbox, or raise NotFound."""
    admin.require(Permission.EVENTS_READ)
    agent = read_client(session, admin, PrincipalKind.AGENT, public_id)
    return load_overviews(session, [agent], database_now(session))[0]


def read_inboxes(
    session: Session, admin: AdminCaller, public_ids: Sequence[str]
) -> dict[str, InboxOverview]:
    """Return the overviews of several inboxes by the agent's public id, or raise NotFound."""
    admin.require(Permission.EVENTS_READ)
    admin.require(Permission.AGENTS_READ)
    agents = load_agents(session, admin.tenant_id, [parse_id(Prefix.AGENT, i) for i in public_ids])
    return {i.agent.public_id: i for i in load_overviews(session, agents, database_now(session))}


def load_overviews(
    session: Session,
    agents: Sequence[Client],
    now: datetime,
    depths: Sequence[InboxDepth] | None = None,
) -> list[InboxOverview]:
    """Count the unfinished events in each agent's inbox.

    A caller that has just measured the tenant passes the `depths`, so that the pending events are not
    read again.
    """
    shared = {"alive": now - NODE_TIMEOUT, "limit": INBOX_COUNT_CAP + 1}
    values = [shared | {"recipient": agent.id} for agent in agents]
    measured = {depth.recipient_id: depth for depth in depths or ()}
    if depths is None:
        pending = _load_first_pending(session, values)
    else:
        pending = [measured[a.id].pending_groups if a.id in measured else () for a in agents]
    overviews, found = [], _OVERVIEW.rows_for_each(session, values)
    for agent, (row,), groups in zip(agents, found, pending, strict=True):
        overview = _build_overview(agent, row, groups, now)
        if depths is None and overview.counts[Status.PENDING] > INBOX_COUNT_CAP:
            # The oldest event may not have been counted.
            projects = list(load_projects(session, row.tenant_id).values())
            oldest_at = oldest_pending_at(session, agent.id, projects)
            overview = replace(overview, oldest_pending_at=oldest_at)
        overviews.append(replace(overview, depth=measured.get(agent.id)))
    return overviews


def _load_first_pending(session: Session, values: Sequence[Values]) -> list[Sequence[PendingGroup]]:
    return [
        [PendingGroup(*row[: len(PendingGroup._fields)]) for row in rows]
        for rows in _FIRST_PENDING.rows_for_each(session, values)
    ]


def _build_overview(
    agent: Client, row: Any, groups: Sequence[PendingGroup], now: datetime
) -> InboxOverview:
    counts = {
        Status.SCHEDULED: row.scheduled,
        Status.PENDING: min(sum(group.events for group in groups), INBOX_COUNT_CAP + 1),
        Status.CLAIMED: row.claimed,
        Status.QUARANTINED: row.quarantined,
    }
    has_work = counts[Status.PENDING] or counts[Status.CLAIMED]
    is_reported = row.started_at is not None and now - row.reported_at < MAX_REPORT_GAP
    in_outage = (
        is_reported and has_work and agent.status is ClientStatus.ACTIVE and not agent.paused
    )
    return InboxOverview(
        agent=agent,
        streams=row.streams,
        has_callback=bool(row.has_callback or (row.has_unpaused_callback and not has_work)),
        callback_status=row.callback_status,
        counts=counts,
        pending_groups=groups,
        oldest_pending_at=min(filter(None, (group.oldest_at for group in groups)), default=None),
        outage=Outage(row.started_at, row.reported_at, row.reason) if in_outage else None,
        refusal=_find_refusal(agent, row, now, has_work=bool(has_work)),
        last_seen_at=max(filter(None, (agent.last_seen_at, row.delivered_at)), default=None),
    )


def _find_refusal(
    agent: Client, row: Any, now: datetime, *, has_work: bool
) -> CurrentRefusal | None:
    if row.refused_at is None or agent.status is not ClientStatus.ACTIVE:
        return None
    refusal = CurrentRefusal(row.refused_at, row.cause, row.detail)
    return refusal if has_work or refusal.is_recent(now) else None


def _select_streams(agent_id: Any, alive_since: Any) -> Select[Any, Any, Any]:
    """Select an agent's streams on the server processes that were seen after `alive_since`."""
    return (
        select(OpenStream.opened_at, OpenStream.node_id, Node.seen_at)
        .join(Node, Node.node_id == OpenStream.node_id)
        .where(OpenStream.recipient_id == agent_id, Node.seen_at > alive_since)
    )


def _count(rows: Select[*tuple[Any, ...]]) -> ColumnElement[int]:
    return select_count(rows.limit(_LIMIT)).scalar_subquery()


_LIMIT = bindparam("limit", type_=Integer())
_RECIPIENT = bindparam("recipient", type_=Inbox.recipient_id.type)
_IS_INBOX = Inbox.recipient_id == _RECIPIENT
_SCHEDULED = select(ScheduledEvent.due_at).filter_by(recipient_id=_RECIPIENT)
_ENTRIES = (
    select_in_states(*PENDING_STATES)
    .add_columns(QueueEntry.project_id, QueueEntry.state)
    .where(_IS_INBOX)
    .limit(_LIMIT)
    .subquery()
)
_GROUP_KEY = _ENTRIES.c["project_id", "state"]
_GROUPS = (
    select(
        *_GROUP_KEY,
        func.count().label("events"),
        func.min(_ENTRIES.c.sequence_number).label("number"),
    )
    .group_by(*_GROUP_KEY)
    .subquery()
)
_FIRST_PENDING = RepeatedSelect(
    select_by_pk(*_GROUPS.c["project_id", "state", "events"], *FIRST_EVENT_COLUMNS).outerjoin_from(
        _GROUPS,
        InboxEvent,
        (InboxEvent.recipient_id == _RECIPIENT) & (InboxEvent.sequence_number == _GROUPS.c.number),
    )
)
_OVERVIEW = RepeatedSelect(
    select(
        Inbox.tenant_id,
        InboxOutage.started_at,
        InboxOutage.reported_at,
        InboxOutage.reason,
        case((REFUSAL_IS_CURRENT, AgentRefusal.refused_at)).label("refused_at"),
        AgentRefusal.cause,
        AgentRefusal.detail,
        select_delivered_at(_RECIPIENT).label("delivered_at"),
        _count(_SCHEDULED.where(ScheduledEvent.due_at.is_not(None))).label("scheduled"),
        _count(select(LeaseEntry.due_at).filter_by(recipient_id=_RECIPIENT)).label("claimed"),
        _count(select_in_states(State.QUARANTINED).where(_IS_INBOX)).label("quarantined"),
        _count(_select_streams(_RECIPIENT, bindparam("alive"))).label("streams"),
        has_active_callback(_RECIPIENT).label("has_callback"),
        exists()
        .where(Callback.agent_id == _RECIPIENT, Callback.status == CallbackStatus.ACTIVE)
        .where(Callback.circuit != Circuit.OPEN)
        .label("has_unpaused_callback"),
        select(Callback.status)
        .where(Callback.agent_id == _RECIPIENT, Callback.status.not_in(("rejected", "removed")))
        .order_by(Callback.status != "active", Callback.status.desc())
        .limit(1)
        .label("callback_status"),
    )
    .outerjoin_from(Inbox, InboxOutage, InboxOutage.recipient_id == Inbox.recipient_id)
    .outerjoin(AgentRefusal, AgentRefusal.recipient_id == Inbox.recipient_id)
    .where(_IS_INBOX)
)


NEARLY_FULL = 0.8
"""An inbox is nearly full from this share of its `max_pending`."""


class InboxCategory(StrEnum):
    """A category of agents to list. Only REMOVED includes removed agents."""

    ACTIVE = "active"
    AWAY = "away"
    AWAY_WITH_MAIL = "away_with_mail"
    PAUSED = "paused"
    FULL = "full"
    DISABLED = "disabled"
    REMOVED = "removed"


def _is_in_category(category: InboxCategory | None, now: datetime) -> ColumnElement[bool]:
    """Return a category's conditions on the agent. `_filter_by_depth` has those on its events."""
    status = Client.status
    active = status == ClientStatus.ACTIVE.value
    not_removed = status != ClientStatus.REMOVED.value
    match category:
        case None | InboxCategory.FULL:
            return not_removed
        case InboxCategory.ACTIVE | InboxCategory.DISABLED | InboxCategory.REMOVED:
            return status == category.value
        case InboxCategory.PAUSED:
            return active & (Client.paused == true())
        case InboxCategory.AWAY | InboxCategory.AWAY_WITH_MAIL:
            return active & is_away(now)


def is_away(now: datetime) -> ColumnElement[bool]:
    """Build the condition that an agent is offline, for a query that joins its presence."""
    since = Presence.polled_at
    unseen = or_(since.is_(None), since <= now - ONLINE_WINDOW)
    streams = _select_streams(Client.principal_id, now - NODE_TIMEOUT)
    connected = or_(streams.exists(), has_active_callback(Client.principal_id))
    expected = and_(not_(Client.paused), not_(Client.answered_by_people))
    reports_outage = exists().where(
        InboxOutage.recipient_id == Client.principal_id,
        InboxOutage.started_at.is_not(None),
        InboxOutage.reported_at > now - MAX_REPORT_GAP,
    )
    return and_(expected, unseen, not_(connected), not_(reports_outage))


class InboxSort(StrEnum):
    """The column by which inboxes are sorted."""

    NAME = "name"
    PENDING = "pending"
    OLDEST = "oldest"
    CLAIMED = "claimed"
    QUARANTINED = "quarantined"
    SEEN = "seen"


_DEPTH_FIELDS = {
    InboxSort.PENDING: "pending",
    InboxSort.OLDEST: "oldest_at",
    InboxSort.CLAIMED: "claimed",
    InboxSort.QUARANTINED: "quarantined",
}


def list_inboxes(
    session: Session,
    admin: AdminCaller,
    *,
    limit: int,
    token: str | None = None,
    category: InboxCategory | None = None,
    name_part: str = "",
    project: str = "",
    sort_by: InboxSort = InboxSort.NAME,
    reverse: bool = False,
) -> pagination.Page[InboxOverview]:
    """Return a page of the tenant's inboxes.

    Names sort from A to Z. Other columns put the largest count, the longest wait or the most
    recently seen agent first. Inboxes without a value come last in both directions, and ties are
    sorted by name.

    Raises:
        PageTokenInvalid: The token does not belong to this list.
    """
    admin.require(Permission.EVENTS_READ)
    tenant_id, now = admin.tenant_id, database_now(session)
    if project and project not in load_projects(session, tenant_id):
        return pagination.Page([])
    listed = (category or "", name_part, project, sort_by, str(reverse))
    list_key = ("inbox list", tenant_id.hex(), *listed)
    offset = pagination.decode(session, list_key, token) or 0
    query = (
        select(Client.principal_id, select_inbox_limit(context(session).limits.max_pending))
        .outerjoin(Client.presence)
        .where(Client.tenant_id == tenant_id, Client.kind == PrincipalKind.AGENT.value)
        .where(_is_in_category(category, now))
    )
    if name_part:
        query = query.where(Client.name.icontains(name_part, autoescape=True))
    if project:
        query = query.where(has_grant([project], list(ScopeAction)))
    if sort_by is InboxSort.SEEN:
        own, delivered = Presence.last_seen_at, select_delivered_at(Client.principal_id)
        seen_at = case((own > delivered, own), else_=func.coalesce(delivered, own))
        query = query.order_by(seen_at.is_(None), seen_at if reverse else seen_at.desc())
    query = query.order_by(
        Client.name.desc() if sort_by is InboxSort.NAME and reverse else Client.name
    )
    depths, window = None, slice(offset, offset + limit + 1)
    if sort_by in _DEPTH_FIELDS or category in (InboxCategory.FULL, InboxCategory.AWAY_WITH_MAIL):
        depths = measure_tenant(session, tenant_id)
        ids = _filter_by_depth(dict(session.execute(query).all()), depths, category)
        ids = _sort_by_depth(ids, depths, sort_by, reverse=reverse)[window]
    else:
        ids = list(session.scalars(query.slice(window.start, window.stop)))
    page = pagination.paginate(session, list_key, ids, limit, lambda _: offset + limit)
    agents = load_agents(session, tenant_id, page.items)
    return pagination.Page(load_overviews(session, agents, now, depths), page.next_token)


def _filter_by_depth(
    limits: Mapping[bytes, int], depths: Sequence[InboxDepth], category: InboxCategory | None
) -> list[bytes]:
    """Return the ids of the inboxes whose events fit a category. `limits` has each `max_pending`."""
    if category is InboxCategory.FULL:
        unsettled = {depth.recipient_id: depth.unsettled for depth in depths}
        return [id_ for id_ in limits if unsettled.get(id_, 0) >= NEARLY_FULL * limits[id_]]
    if category is InboxCategory.AWAY_WITH_MAIL:
        pending = {depth.recipient_id for depth in depths if depth.pending_groups}
        return [id_ for id_ in limits if id_ in pending]
    return list(limits)


def _sort_by_depth(
    ids: list[bytes], depths: Sequence[InboxDepth], sort_by: InboxSort, *, reverse: bool
) -> list[bytes]:
    """Sort inbox ids if the column is part of their depth. Ties keep their order."""
    if sort_by not in _DEPTH_FIELDS:
        return ids
    values = {depth.recipient_id: getattr(depth.total, _DEPTH_FIELDS[sort_by]) for depth in depths}
    descending = (sort_by is not InboxSort.OLDEST) is not reverse
    with_value = sorted(filter(values.get, ids), key=lambda id_: values[id_], reverse=descending)
    return with_value + [id_ for id_ in ids if not values.get(id_)]


def load_granted_projects(
    session: Session, overviews: Sequence[InboxOverview]
) -> dict[bytes, list[str]]:
    """Return the sorted slugs of the projects in which each agent has a scope. `*` stands for all."""
    grants = load_grants_by_principal(session, [overview.agent.id for overview in overviews])
    return {
        agent_id: sorted({scope.project for scope in scopes if isinstance(scope, ProjectScope)})
        for agent_id, scopes in grants.items()
    }


@dataclass(frozen=True, slots=True)
class StreamSummary:
    """An open stream. `node` is an opaque id of the server process that serves it."""

    opened_at: datetime
    node: str
    node_seen_at: datetime


def list_streams(session: Session, admin: AdminCaller, agent: Client) -> list[StreamSummary]:
    """Return the open streams of one of the tenant's agents, oldest first."""
    admin.require(Permission.EVENTS_READ)
    streams = _select_streams(agent.id, database_now(session) - NODE_TIMEOUT)
    rows = session.execute(streams.order_by(OpenStream.opened_at).limit(MAX_STREAMS_PER_AGENT))
    return [StreamSummary(row.opened_at, row.node_id.hex()[-8:], row.seen_at) for row in rows]
