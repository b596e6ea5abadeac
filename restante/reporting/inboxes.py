"""List a tenant's inboxes with their event counts and open streams. Counts stop at 10,000.

Sorting and filtering by depth use the last sample, so no events are counted to find a page's rows.
Inboxes that have a value in the sort column come first, along that column's index. The others
follow by name.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any

from sqlalchemy import (
    ColumnElement,
    FromClause,
    Integer,
    Row,
    Select,
    and_,
    bindparam,
    exists,
    func,
    literal,
    not_,
    null,
    or_,
    select,
    true,
    union,
)

from restante.accounts.clients import (
    CLIENTS,
    NAME_INDEX_HINT,
    STATUS_INDEX_HINT,
    Client,
    ClientStatus,
    read_client,
)
from restante.accounts.grants import ALL_PROJECTS, load_grants_by_principal
from restante.accounts.operators import Administrator
from restante.accounts.projects import load_projects
from restante.context import context
from restante.inbox.indexes import select_in_states
from restante.inbox.outages import MAX_REPORT_GAP
from restante.inbox.publishing.capacity import select_inbox_limit
from restante.inbox.publishing.reachability import has_active_callback
from restante.lifecycle import PENDING_STATES, State, Status
from restante.notifications.registry import NODE_TIMEOUT
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.permissions.scopes import ProjectScope, ScopeAction
from restante.reporting.stats.depths import Depth
from restante.reporting.stats.inbox_history import latest_slot, load_fresh_depths
from restante.session import Session
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.tables.accounts import granted_scope, principal
from restante.storage.tables.inbox import (
    agent_inbox,
    inbox,
    inbox_outage,
    lease_entry,
    presence,
    scheduled_event,
)
from restante.storage.tables.notifications import node, open_stream
from restante.storage.tables.stats import inbox_depth
from restante.storage.tables.webhooks import callback

INBOX_COUNT_CAP = 10_000
LIVE_COUNT_CAP = 100
"""Counts up to this number are exact. Larger ones come from the last sample, if there is one."""
ONLINE_WINDOW = timedelta(seconds=90)
"""The console shows an agent as polling for this long after a request, and then as offline.

The API's reachability waits longer, because it also decides where work is routed.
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
        counts: The events in each unfinished status, up to COUNT_CAP + 1. A count above
            LIVE_COUNT_CAP may be as old as the last sample.
        outage: The outage that holds up the events, unless the agent is paused or not active.
    """

    agent: Client
    streams: int
    has_callback: bool
    callback_status: str | None
    counts: Mapping[Status, int]
    oldest_pending_at: datetime | None
    head: int
    oldest_cursor: int
    outage: Outage | None

    def is_polling(self, now: datetime) -> bool:
        """Return whether the agent has made a request within `ONLINE_WINDOW`."""
        seen_at = self.agent.last_seen_at
        return seen_at is not None and now - seen_at < ONLINE_WINDOW

    def can_claim(self, now: datetime) -> bool:
        """Return whether the agent is online, and is not paused, disabled or in an outage."""
        agent = self.agent
        is_online = bool(self.streams) or self.has_callback or self.is_polling(now)
        return (
            is_online and agent.status is ClientStatus.ACTIVE and not (agent.paused or self.outage)
        )


def read_inbox(session: Session, administrator: Administrator, public_id: str) -> InboxOverview:
    """Return the overview of one agent's inbox, or raise NotFound."""
    administrator.require(Permission.EVENTS_READ)
    agent = read_client(session, administrator, PrincipalKind.AGENT, public_id)
    now = database_now(session)
    return load_inbox_overview(
        session, agent, now, load_fresh_depths(session, administrator.tenant_id, [agent.id], now)
    )


def load_inbox_overview(
    session: Session, agent: Client, now: datetime, sampled: Mapping[bytes, Depth]
) -> InboxOverview:
    """Count the events in an agent's inbox. `sampled` is the result of `load_fresh_depths`."""
    values = {"recipient": agent.id, "alive": now - NODE_TIMEOUT, "limit": LIVE_COUNT_CAP + 1}
    row = session.execute(_OVERVIEW, values).one()
    counts = {status: getattr(row, status) for status in _COUNTED_STATUSES}
    oldest_at = row.oldest_at
    if any(count > LIVE_COUNT_CAP for count in counts.values()):
        depth = sampled.get(agent.id)
        if depth is None:
            values["limit"] = INBOX_COUNT_CAP + 1
            row = session.execute(_OVERVIEW, values).one()
            depth = Depth.from_row(row)
        if counts[Status.PENDING] > LIVE_COUNT_CAP:
            oldest_at = depth.oldest_at
        counts = {
            status: count
            if count <= LIVE_COUNT_CAP
            else min(max(count, getattr(depth, status)), INBOX_COUNT_CAP + 1)
            for status, count in counts.items()
        }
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
        head=row.head,
        oldest_cursor=row.oldest_cursor,
        outage=Outage(row.started_at, row.reported_at, row.reason) if in_outage else None,
    )


_LIMIT = bindparam("limit", type_=Integer())
_COUNTED_STATUSES = (Status.SCHEDULED, Status.PENDING, Status.CLAIMED, Status.QUARANTINED)


def _select_in_states(*states: State) -> Select[Any]:
    """Build a limited query for the recipient's sequence numbers in these states."""
    rows = select_in_states(*states).where(inbox.c.recipient_id == bindparam("recipient"))
    return rows.limit(_LIMIT)


_CLAIMED = (
    select(lease_entry.c.sequence_number)
    .where(lease_entry.c.recipient_id == bindparam("recipient"))
    .limit(_LIMIT)
)
_SCHEDULED = (
    select(literal(1).label("one"))
    .where(
        scheduled_event.c.recipient_id == bindparam("recipient"),
        scheduled_event.c.due_at.is_not(None),
    )
    .limit(_LIMIT)
    .subquery()
)
_PENDING_SEQUENCES = _select_in_states(*PENDING_STATES).subquery()
_OVERVIEW = (
    select(
        inbox.c.head,
        inbox.c.oldest_cursor,
        *inbox_outage.c["started_at", "reported_at", "reason"],
        select(func.count()).select_from(_SCHEDULED).scalar_subquery().label("scheduled"),
        *(
            select(func.count()).select_from(rows.subquery()).scalar_subquery().label(name)
            for name, rows in (
                ("pending", _select_in_states(*PENDING_STATES)),
                ("claimed", _CLAIMED),
                ("quarantined", _select_in_states(State.QUARANTINED)),
            )
        ),
        select(agent_inbox.c.available_at)
        .where(
            agent_inbox.c.recipient_id == bindparam("recipient"),
            agent_inbox.c.sequence_number
            == select(func.min(_PENDING_SEQUENCES.c.sequence_number)).scalar_subquery(),
        )
        .scalar_subquery()
        .label("oldest_at"),
        select(func.count())
        .select_from(open_stream)
        .join(node, node.c.node_id == open_stream.c.node_id)
        .where(
            open_stream.c.recipient_id == bindparam("recipient"),
            node.c.seen_at > bindparam("alive", type_=node.c.seen_at.type),
        )
        .scalar_subquery()
        .label("streams"),
        has_active_callback(bindparam("recipient")).label("has_callback"),
        select(callback.c.status)
        .where(
            callback.c.agent_id == bindparam("recipient"),
            callback.c.status.not_in(("rejected", "removed")),
        )
        .order_by(callback.c.status != "active", callback.c.status.desc())
        .limit(1)
        .scalar_subquery()
        .label("callback_status"),
    )
    .outerjoin_from(inbox, inbox_outage, inbox_outage.c.recipient_id == inbox.c.recipient_id)
    .where(inbox.c.recipient_id == bindparam("recipient"))
)


NEARLY_FULL = 0.8
"""An inbox is nearly full from this share of its `max_pending`."""
DEPTH = inbox_depth.c
"""The columns of the last sample. In an outer join they are NULL for an empty inbox."""


class InboxCategory(StrEnum):
    """A category of agents to list. Only REMOVED includes removed agents."""

    ACTIVE = "active"
    AWAY = "away"
    AWAY_WITH_MAIL = "away_with_mail"
    PAUSED = "paused"
    FULL = "full"
    DISABLED = "disabled"
    REMOVED = "removed"


_SMALL_CATEGORIES = frozenset({InboxCategory.PAUSED, InboxCategory.DISABLED, InboxCategory.REMOVED})


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxFilter:
    """A builder of queries for the agents of a tenant that match all given conditions.

    Attributes:
        default_limit: The `max_pending` of an inbox that has no limit of its own.
        name_part: Text that the name contains, in any case.
        project: The slug of a project in which the agent has a scope.
    """

    tenant_id: bytes
    now: datetime
    default_limit: int
    category: InboxCategory | None = None
    name_part: str = ""
    project: str = ""

    def select_agents(self) -> Select[Any]:
        """Select the matching agents. Use the name index unless the category is small."""
        if self.category is InboxCategory.FULL:
            found = self._may_be_full()
            agents = found.join(principal, principal.c.principal_id == found.c.recipient_id)
            return self._select_from(agents)
        index = STATUS_INDEX_HINT if self.category in _SMALL_CATEGORIES else NAME_INDEX_HINT
        return self._select_from(principal).with_hint(principal, index, "mysql")

    def select_by_index(self, column: ColumnElement[Any]) -> Select[Any]:
        """Select the matching agents that have a row in the column's table, using the column's index.

        The table is `inbox_depth` or `presence`. If few agents are likely to match, the query
        starts from the agents instead.
        """
        if (
            self.name_part
            or self.category is InboxCategory.FULL
            or self.category in _SMALL_CATEGORIES
        ):
            return self.select_agents()
        table = column.table
        index = f"FORCE INDEX (ix_{table.name}_tenant_id_{column.key}_recipient_id)"
        return (
            self._select_from(table.join(principal, _join_condition(table)), table)
            .where(table.c.tenant_id == self.tenant_id)
            .with_hint(table, index, "mysql")
            .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        )

    def select_with_custom_limit(self) -> Select[Any]:
        """Select the matching agents that have their own limit and a non-empty inbox."""
        return (
            self._select_from(
                principal.join(inbox_depth, _join_condition(inbox_depth)), inbox_depth
            )
            .where(principal.c.max_pending.is_not(None))
            .with_hint(
                principal, "FORCE INDEX (ix_restante_principal_tenant_id_max_pending)", "mysql"
            )
            .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        )

    def _select_from(self, source: FromClause, joined: FromClause | None = None) -> Select[Any]:
        for table in (inbox_depth, presence):
            if table is not joined:
                source = source.outerjoin(table, _join_condition(table))
        query = select(*CLIENTS.columns).select_from(source)
        query = query.where(
            principal.c.tenant_id == self.tenant_id,
            principal.c.kind == PrincipalKind.AGENT.value,
            self._category_condition(self.category),
        )
        if self.name_part:
            query = query.where(principal.c.name.icontains(self.name_part, autoescape=True))
        if self.project:
            query = query.where(_has_scope_in(self.project))
        return query

    def _category_condition(self, category: InboxCategory | None) -> ColumnElement[bool]:
        status = principal.c.status
        active = status == ClientStatus.ACTIVE.value
        not_removed = status != ClientStatus.REMOVED.value
        match category:
            case None:
                return not_removed
            case InboxCategory.ACTIVE | InboxCategory.DISABLED | InboxCategory.REMOVED:
                return status == category.value
            case InboxCategory.PAUSED:
                return and_(active, principal.c.paused == true())
            case InboxCategory.FULL:
                limit = select_inbox_limit(self.default_limit)
                return and_(not_removed, NEARLY_FULL * limit <= DEPTH.unsettled)
            case InboxCategory.AWAY:
                since = presence.c.last_seen_at
                unseen = or_(since.is_(None), since <= self.now - ONLINE_WINDOW)
                connected = or_(
                    _has_open_stream(self.now), has_active_callback(principal.c.principal_id)
                )
                expected = and_(
                    active, not_(principal.c.paused), not_(principal.c.answered_by_people)
                )
                reports_outage = exists().where(
                    inbox_outage.c.recipient_id == principal.c.principal_id,
                    inbox_outage.c.started_at.is_not(None),
                    inbox_outage.c.reported_at > self.now - MAX_REPORT_GAP,
                )
                return and_(expected, unseen, not_(connected), not_(reports_outage))
            case InboxCategory.AWAY_WITH_MAIL:
                return and_(self._category_condition(InboxCategory.AWAY), DEPTH.pending > 0)

    def _may_be_full(self) -> FromClause:
        """Select inboxes near the default limit, and all inboxes with their own limit."""
        near_default_limit = select(DEPTH.recipient_id).where(
            DEPTH.tenant_id == self.tenant_id, DEPTH.unsettled >= NEARLY_FULL * self.default_limit
        )
        custom_limit = select(principal.c.principal_id).where(
            principal.c.tenant_id == self.tenant_id, principal.c.max_pending.is_not(None)
        )
        return union(near_default_limit, custom_limit).subquery("may_be_full")


def _has_scope_in(slug: str) -> ColumnElement[bool]:
    scopes = [
        str(ProjectScope(name, verb)) for name in (slug, ALL_PROJECTS) for verb in ScopeAction
    ]
    grant = (
        select(granted_scope.c.principal_id)
        .with_hint(granted_scope, "FORCE INDEX (PRIMARY)", "mysql")
        .where(granted_scope.c.principal_id == principal.c.principal_id)
        .where(granted_scope.c.scope.in_(scopes))
    )
    # Use a scalar subquery. For EXISTS, MySQL and MariaDB would first collect all holders.
    return grant.limit(1).scalar_subquery().is_not(None)


def _has_open_stream(now: datetime) -> ColumnElement[bool]:
    return exists(
        select(literal(1))
        .select_from(open_stream.join(node, node.c.node_id == open_stream.c.node_id))
        .where(
            open_stream.c.recipient_id == principal.c.principal_id,
            node.c.seen_at > now - NODE_TIMEOUT,
        )
    )


def _join_condition(table: FromClause) -> ColumnElement[bool]:
    return table.c.recipient_id == principal.c.principal_id


class InboxSort(StrEnum):
    """The column by which inboxes are sorted."""

    NAME = "name"
    PENDING = "pending"
    OLDEST = "oldest"
    CLAIMED = "claimed"
    QUARANTINED = "quarantined"
    SEEN = "seen"


@dataclass(frozen=True, slots=True)
class InboxOverviewPage:
    """A page of inboxes. `slot_at` is the half hour of the sample used for sorting, if any."""

    lines: Sequence[InboxOverview]
    next_page_token: str | None
    slot_at: datetime | None


def list_inboxes(
    session: Session,
    administrator: Administrator,
    *,
    limit: int,
    token: str | None = None,
    category: InboxCategory | None = None,
    name_part: str = "",
    project: str = "",
    sort_by: InboxSort = InboxSort.NAME,
    reverse: bool = False,
) -> InboxOverviewPage:
    """Return a page of the tenant's inboxes.

    Names sort from A to Z. Other columns put the largest count, the longest wait or the most
    recently seen agent first. Inboxes without a value come last in both directions.

    Raises:
        PageTokenInvalid: The token does not belong to this list.
    """
    administrator.require(Permission.EVENTS_READ)
    tenant_id, now = administrator.tenant_id, database_now(session)
    if project and project not in load_projects(session, tenant_id):
        return InboxOverviewPage([], None, None)
    listed = (category or "", name_part, project, sort_by, str(reverse))
    list_key = ("inboxes", tenant_id.hex(), *listed)
    position = pagination.decode(session, list_key, token)
    inbox_filter = InboxFilter(
        tenant_id=tenant_id,
        now=now,
        default_limit=context(session).limits.max_pending,
        category=category,
        name_part=name_part,
        project=project,
    )
    rows: list[Row[Any]] = []
    column = _SORT_COLUMNS.get(sort_by)
    if column is not None and (position is None or position[0] is not None):
        descending = (sort_by is not InboxSort.OLDEST) is not reverse
        rows += _load_with_value(
            session, inbox_filter, column, position, limit + 1, descending=descending
        )
        position = None
    if len(rows) <= limit and not _all_have_value(category, sort_by):
        descending = sort_by is InboxSort.NAME and reverse
        rows += _load_without_value(
            session, inbox_filter, column, position, limit + 1 - len(rows), descending=descending
        )
    page, next_token = pagination.paginate(session, list_key, rows, limit, _token_position)
    sampled = load_fresh_depths(session, tenant_id, [row.id for row in page], now)
    overviews = [load_inbox_overview(session, CLIENTS.build(row), now, sampled) for row in page]
    return InboxOverviewPage(overviews, next_token, latest_slot(session, tenant_id))


def load_granted_projects(
    session: Session, overviews: Sequence[InboxOverview]
) -> dict[bytes, list[str]]:
    """Return the sorted slugs of the projects in which each agent has a scope. `*` stands for all."""
    grants = load_grants_by_principal(session, [overview.agent.id for overview in overviews])
    return {
        agent_id: sorted({scope.project for scope in scopes if isinstance(scope, ProjectScope)})
        for agent_id, scopes in grants.items()
    }


def _load_with_value(
    session: Session,
    inbox_filter: InboxFilter,
    column: ColumnElement[Any],
    position: Any,
    limit: int,
    *,
    descending: bool,
) -> Sequence[Row[Any]]:
    """Return the next agents that have a value in the sort column. Ties are sorted by id."""
    query, id_ = inbox_filter.select_by_index(column), column.table.c.recipient_id
    query = query.add_columns(column.label("place")).where(_has_value(column))
    if position is not None:
        sort_value, last = position[0], bytes.fromhex(position[1])
        value = datetime.fromisoformat(sort_value) if isinstance(sort_value, str) else sort_value
        is_after = column < value if descending else column > value
        query = query.where(
            or_(is_after, and_(column == value, id_ < last if descending else id_ > last))
        )
    order = [column.desc(), id_.desc()] if descending else [column.asc(), id_.asc()]
    return session.execute(query.order_by(*order).limit(limit)).all()


def _load_without_value(
    session: Session,
    inbox_filter: InboxFilter,
    column: ColumnElement[Any] | None,
    position: Any,
    limit: int,
    *,
    descending: bool,
) -> Sequence[Row[Any]]:
    """Return the next agents that have no value in the sort column, by name."""
    name = principal.c.name
    query = inbox_filter.select_agents().add_columns(null().label("place"))
    if column is not None:
        query = query.where(~_has_value(column))
    if position is not None:
        query = query.where(name < position[1] if descending else name > position[1])
    query = query.order_by(name.desc() if descending else name.asc()).limit(limit)
    return session.execute(query).all()


def _has_value(column: ColumnElement[Any]) -> ColumnElement[bool]:
    """Build the condition that the column has a value. It is never NULL, so it can be negated."""
    sort_value = column > 0 if column.type.python_type is int else column.is_not(None)
    return and_(column.table.c.tenant_id.is_not(None), sort_value)


def _all_have_value(category: InboxCategory | None, sort_by: InboxSort) -> bool:
    """Return whether every agent in the category has a value in the sort column."""
    return category is InboxCategory.AWAY_WITH_MAIL and sort_by in (
        InboxSort.PENDING,
        InboxSort.OLDEST,
    )


def _token_position(row: Row[Any]) -> list[Any]:
    """Return a row's position for a page token: its sort value and id, or None and its name."""
    return [None, row.name] if row.place is None else [row.place, row.id]


_SORT_COLUMNS: dict[InboxSort, ColumnElement[Any]] = {
    InboxSort.PENDING: DEPTH.pending,
    InboxSort.OLDEST: DEPTH.oldest_at,
    InboxSort.CLAIMED: DEPTH.claimed,
    InboxSort.QUARANTINED: DEPTH.quarantined,
    InboxSort.SEEN: presence.c.last_seen_at,
}


MAX_STREAMS = 50
"""An agent may open eight streams, but those of dead processes can linger briefly."""


@dataclass(frozen=True, slots=True)
class OpenStream:
    """An open stream. `node` is an opaque id of the server process that serves it."""

    opened_at: datetime
    node: str
    node_seen_at: datetime


def list_streams(session: Session, administrator: Administrator, agent: Client) -> list[OpenStream]:
    """Return the open streams of one of the tenant's agents, oldest first."""
    administrator.require(Permission.EVENTS_READ)
    rows = session.execute(
        select(open_stream.c.opened_at, open_stream.c.node_id, node.c.seen_at)
        .join(node, node.c.node_id == open_stream.c.node_id)
        .where(
            open_stream.c.recipient_id == agent.id,
            node.c.seen_at > database_now(session) - NODE_TIMEOUT,
        )
        .order_by(open_stream.c.opened_at)
        .limit(MAX_STREAMS)
    )
    return [OpenStream(row.opened_at, row.node_id.hex()[-8:], row.seen_at) for row in rows]
