"""List a tenant's inboxes with their event counts and open streams.

The counts of an inbox stop at `INBOX_COUNT_CAP`. Sorting or filtering by depth counts all of the
tenant's unfinished events.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any

from sqlalchemy import (
    ColumnElement,
    Integer,
    Select,
    Subquery,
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
from sqlalchemy.orm import Session, contains_eager

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import load_agents, read_client
from restante.accounts.grants import has_grant, load_grants_by_principal
from restante.accounts.projects import load_projects
from restante.context import context
from restante.ids import Prefix, parse_id
from restante.inbox.events.indexes import select_in_states
from restante.inbox.reading.event_counts import oldest_pending_at
from restante.inbox.reading.presence import has_active_callback
from restante.inbox.state.capacity import select_inbox_limit
from restante.inbox.state.outages import MAX_REPORT_GAP
from restante.lifecycle import PENDING_STATES, State, Status
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.callbacks import Callback
from restante.models.inbox import (
    Inbox,
    InboxEvent,
    InboxOutage,
    LeaseEntry,
    Presence,
    ScheduledEvent,
)
from restante.models.notifications import Node, OpenStream
from restante.notifications.registry import NODE_TIMEOUT
from restante.permissions.roles import Permission
from restante.permissions.scopes import ProjectScope, ScopeAction
from restante.reporting.stats.depths import select_depths
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.loading import select_count
from restante.storage.repeated_select import RepeatedSelect

INBOX_COUNT_CAP = 10_000
ONLINE_WINDOW = timedelta(seconds=90)
"""The console shows an agent as polling for this long after a claim, and then as offline.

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
        has_callback: The agent has an active callback whose circuit is not open.
        callback_status: `active` if any of its callbacks is, or else `suspended`,
            `pending_approval` or `challenge_failed`. None if it has no such callback.
        counts: The events in each unfinished status, up to INBOX_COUNT_CAP + 1.
        outage: The outage that holds up the events, unless the agent is paused or not active.
    """

    agent: Client
    streams: int
    has_callback: bool
    callback_status: str | None
    counts: Mapping[Status, int]
    oldest_pending_at: datetime | None
    outage: Outage | None

    def was_just_seen(self, now: datetime) -> bool:
        """Return whether the agent has made any request within `ONLINE_WINDOW`."""
        return self.agent.last_seen_at is not None and now - self.agent.last_seen_at < ONLINE_WINDOW

    def is_polling(self, now: datetime) -> bool:
        """Return whether the agent has claimed or settled within `ONLINE_WINDOW`."""
        seen_at = self.agent.polled_at
        return seen_at is not None and now - seen_at < ONLINE_WINDOW

    def can_claim(self, now: datetime) -> bool:
        """Return whether the agent is online, and is not paused, disabled or in an outage."""
        agent = self.agent
        is_online = bool(self.streams) or self.has_callback or self.is_polling(now)
        return (
            is_online and agent.status is ClientStatus.ACTIVE and not (agent.paused or self.outage)
        )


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
    session: Session, agents: Sequence[Client], now: datetime
) -> list[InboxOverview]:
    """Count the unfinished events in each agent's inbox."""
    values = {"alive": now - NODE_TIMEOUT, "limit": INBOX_COUNT_CAP + 1}
    found = _OVERVIEW.rows_for_each(session, [values | {"recipient": a.id} for a in agents])
    return [_build_overview(session, a, row, now) for a, (row,) in zip(agents, found, strict=True)]


def _build_overview(session: Session, agent: Client, row: Any, now: datetime) -> InboxOverview:
    counts = {status: getattr(row, status) for status in _COUNTED_STATUSES}
    oldest_at = row.oldest_at
    if row.pending > INBOX_COUNT_CAP:  # The oldest event may not have been counted.
        projects = list(load_projects(session, row.tenant_id).values())
        oldest_at = oldest_pending_at(session, agent.id, projects)
    has_work = counts[Status.PENDING] or counts[Status.CLAIMED]
    is_reported = row.started_at is not None and now - row.reported_at < MAX_REPORT_GAP
    in_outage = (
        is_reported and has_work and agent.status is ClientStatus.ACTIVE and not agent.paused
    )
    return InboxOverview(
        agent=agent,
        streams=row.streams,
        has_callback=bool(row.has_callback),
        callback_status=row.callback_status,
        counts=counts,
        oldest_pending_at=oldest_at,
        outage=Outage(row.started_at, row.reported_at, row.reason) if in_outage else None,
    )


def _select_streams(agent_id: Any, alive_since: Any) -> Select[Any, Any, Any]:
    """Select an agent's streams on the server processes that were seen after `alive_since`."""
    return (
        select(OpenStream.opened_at, OpenStream.node_id, Node.seen_at)
        .join(Node, Node.node_id == OpenStream.node_id)
        .where(OpenStream.recipient_id == agent_id, Node.seen_at > alive_since)
    )


def _count(rows: Select[*tuple[Any, ...]]) -> ColumnElement[int]:
    return select_count(rows.limit(_LIMIT)).scalar_subquery()


_COUNTED_STATUSES = (Status.SCHEDULED, Status.PENDING, Status.CLAIMED, Status.QUARANTINED)
_LIMIT = bindparam("limit", type_=Integer())
_RECIPIENT = bindparam("recipient", type_=Inbox.recipient_id.type)
_IS_INBOX = Inbox.recipient_id == _RECIPIENT
_SCHEDULED = select(ScheduledEvent.due_at).filter_by(recipient_id=_RECIPIENT)
_PENDING = select_in_states(*PENDING_STATES).where(_IS_INBOX)
_FIRST_PENDING = select(func.min(_PENDING.limit(_LIMIT).subquery().c.sequence_number))
_OVERVIEW = RepeatedSelect(
    select(
        Inbox.tenant_id,
        InboxOutage.started_at,
        InboxOutage.reported_at,
        InboxOutage.reason,
        _count(_SCHEDULED.where(ScheduledEvent.due_at.is_not(None))).label("scheduled"),
        _count(_PENDING).label("pending"),
        _count(select(LeaseEntry.due_at).filter_by(recipient_id=_RECIPIENT)).label("claimed"),
        _count(select_in_states(State.QUARANTINED).where(_IS_INBOX)).label("quarantined"),
        _count(_select_streams(_RECIPIENT, bindparam("alive"))).label("streams"),
        select(InboxEvent.available_at)
        .filter_by(recipient_id=_RECIPIENT, sequence_number=_FIRST_PENDING.scalar_subquery())
        .label("oldest_at"),
        has_active_callback(_RECIPIENT).label("has_callback"),
        select(Callback.status)
        .where(Callback.agent_id == _RECIPIENT, Callback.status.not_in(("rejected", "removed")))
        .order_by(Callback.status != "active", Callback.status.desc())
        .limit(1)
        .label("callback_status"),
    )
    .outerjoin_from(Inbox, InboxOutage, InboxOutage.recipient_id == Inbox.recipient_id)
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


def _is_in_category(
    category: InboxCategory | None, depths: Subquery, now: datetime, default_limit: int
) -> ColumnElement[bool]:
    status = Client.status
    active = status == ClientStatus.ACTIVE.value
    not_removed = status != ClientStatus.REMOVED.value
    match category:
        case None:
            return not_removed
        case InboxCategory.ACTIVE | InboxCategory.DISABLED | InboxCategory.REMOVED:
            return status == category.value
        case InboxCategory.PAUSED:
            return active & (Client.paused == true())
        case InboxCategory.FULL:
            limit = select_inbox_limit(default_limit)
            return not_removed & (depths.c.unsettled >= NEARLY_FULL * limit)
        case InboxCategory.AWAY:
            return active & _is_away(now)
        case InboxCategory.AWAY_WITH_MAIL:
            return active & _is_away(now) & (depths.c.pending > 0)


def _is_away(now: datetime) -> ColumnElement[bool]:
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


def _select_inbox_depths(session: Session, tenant_id: bytes) -> Subquery:
    """Select the totals of each non-empty inbox. A count of 0 is NULL, as for an empty inbox."""
    dialect = session.connection().dialect.name
    depth = select_depths(Inbox.tenant_id == tenant_id, dialect).subquery().c
    unsettled = case((depth.pending > depth.scheduled, depth.pending), else_=depth.scheduled)
    totals = select(
        depth.recipient_id,
        *(func.nullif(func.sum(depth[name]), 0).label(name.value) for name in _COUNTED_STATUSES),
        func.min(depth.oldest_at).label("oldest"),
        func.max(unsettled).label("unsettled"),
    )
    return totals.group_by(depth.recipient_id).subquery("depths")


class InboxSort(StrEnum):
    """The column by which inboxes are sorted."""

    NAME = "name"
    PENDING = "pending"
    OLDEST = "oldest"
    CLAIMED = "claimed"
    QUARANTINED = "quarantined"
    SEEN = "seen"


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
    depths, agent = _select_inbox_depths(session, tenant_id), Client
    query = (
        select(Client)
        .outerjoin(Client.presence)
        .options(contains_eager(Client.presence))
        .where(agent.tenant_id == tenant_id, agent.kind == PrincipalKind.AGENT.value)
        .where(_is_in_category(category, depths, now, context(session).limits.max_pending))
    )
    if sort_by in depths.c or category in (InboxCategory.FULL, InboxCategory.AWAY_WITH_MAIL):
        query = query.outerjoin(depths, depths.c.recipient_id == agent.principal_id)
    if name_part:
        query = query.where(agent.name.icontains(name_part, autoescape=True))
    if project:
        query = query.where(has_grant([project], list(ScopeAction)))
    if sort_by is InboxSort.NAME:
        query = query.order_by(agent.name.desc() if reverse else agent.name)
    else:
        column = Presence.last_seen_at if sort_by is InboxSort.SEEN else depths.c[sort_by]
        descending = (sort_by is not InboxSort.OLDEST) is not reverse
        query = query.order_by(
            column.is_(None), column.desc() if descending else column, agent.name
        )
    rows = session.scalars(query.offset(offset).limit(limit + 1)).all()
    agents, next_token = pagination.paginate(
        session, list_key, rows, limit, lambda _: offset + limit
    )
    return pagination.Page(load_overviews(session, agents, now), next_token)


def load_granted_projects(
    session: Session, overviews: Sequence[InboxOverview]
) -> dict[bytes, list[str]]:
    """Return the sorted slugs of the projects in which each agent has a scope. `*` stands for all."""
    grants = load_grants_by_principal(session, [overview.agent.id for overview in overviews])
    return {
        agent_id: sorted({scope.project for scope in scopes if isinstance(scope, ProjectScope)})
        for agent_id, scopes in grants.items()
    }


MAX_STREAMS = 50
"""An agent may open eight streams, but those of dead processes can linger briefly."""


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
    rows = session.execute(streams.order_by(OpenStream.opened_at).limit(MAX_STREAMS))
    return [StreamSummary(row.opened_at, row.node_id.hex()[-8:], row.seen_at) for row in rows]
