"""An inbox as the operators of its tenant see it: how much is in it. Counts stop at 10,000."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any

from sqlalchemy import (
    ColumnElement,
    FromClause,
    Integer,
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
from sqlalchemy.orm import Session

from restante.accounts.clients import (
    BY_NAME,
    BY_STATUS,
    Machine,
    MachineStatus,
    machine_of,
    machines,
    read_machine,
)
from restante.accounts.operators import Administrator
from restante.context import context
from restante.inbox.publishing.reachability import POLLS, is_called
from restante.inbox.summary import STREAM_ALIVE
from restante.lifecycle import PENDING_GATES, Gate, Status
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Right
from restante.stats.inbox_history import fresh_depths, latest_slot
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.tables.accounts import principal, project
from restante.storage.tables.inbox import agent_inbox, inbox, presence, scheduled_event
from restante.storage.tables.notifications import node, open_stream
from restante.storage.tables.stats import inbox_depth

# MERGED restante/inbox/inbox_list

MOST = 10_000
LIVE = 100
"""So many of a state are counted. What an inbox has more of the last sample tells, where there is one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxLine:
    """An agent with what is in its inbox. `counts`: of the states that are not final, at most MOST + 1.

    From LIVE on, a count is as old as the last sample. `called`: a callback of the agent's is active.
    """

    agent: Machine
    streams: int
    called: bool
    counts: Mapping[Status, int]
    oldest_pending_at: datetime | None
    head: int
    oldest_cursor: int


def read_inbox(session: Session, administrator: Administrator, public_id: str) -> InboxLine:
    """One agent's. Raises NotFound."""
    administrator.require(Right.EVENTS_READ)
    agent = read_machine(session, administrator, PrincipalKind.AGENT, public_id)
    now = database_now(session)
    return line_of(
        session, agent, now, fresh_depths(session, administrator.tenant_id, [agent.id], now)
    )


def line_of(
    session: Session, agent: Machine, now: datetime, sampled: Mapping[bytes, Any]
) -> InboxLine:
    """What is in the inbox of an agent that was found. `sampled`: by `fresh_depths`."""
    values = {"recipient": agent.id, "alive": now - STREAM_ALIVE, "most": LIVE + 1}
    row = session.connection().execute(_LINE, values).one()
    counts = {status: getattr(row, status) for status in _COUNTED}
    oldest_at = row.oldest_at
    if any(count > LIVE for count in counts.values()):
        lay = sampled.get(agent.id)
        if lay is None:
            values["most"] = MOST + 1
            row = session.connection().execute(_LINE, values).one()
            lay = row
        if counts[Status.PENDING] > LIVE:
            oldest_at = lay.oldest_at
        counts = {
            status: count if count <= LIVE else min(max(count, getattr(lay, status)), MOST + 1)
            for status, count in counts.items()
        }
    return InboxLine(
        agent=agent,
        streams=row.streams,
        called=bool(row.called),
        counts=counts,
        oldest_pending_at=oldest_at,
        head=row.head,
        oldest_cursor=row.oldest_cursor,
    )


_LIMIT = bindparam("most", type_=Integer())
_COUNTED = (Status.SCHEDULED, Status.PENDING, Status.CLAIMED, Status.QUARANTINED)


def _gates(*states: Gate) -> Select[Any]:
    """At most so many sequence numbers of the recipient's events in these states, by the claim's index."""
    mine = agent_inbox.alias()
    return (
        select(mine.c.sequence_number)
        .with_hint(mine, "FORCE INDEX (ix_restante_agent_inbox_claim)", "mysql")
        .select_from(inbox)
        .join(project, project.c.tenant_id == inbox.c.tenant_id)
        .join(
            mine,
            (mine.c.recipient_id == inbox.c.recipient_id)
            & (mine.c.project_id == project.c.project_id)
            & mine.c.state.in_([state.value for state in states]),
        )
        .where(inbox.c.recipient_id == bindparam("recipient"))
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
_LOWEST = _gates(*PENDING_GATES).subquery()
_LINE = (
    select(
        inbox.c.head,
        inbox.c.oldest_cursor,
        select(func.count()).select_from(_SCHEDULED).scalar_subquery().label("scheduled"),
        *(
            select(func.count())
            .select_from(_gates(*states).subquery())
            .scalar_subquery()
            .label(name)
            for name, states in (
                ("pending", PENDING_GATES),
                ("claimed", (Gate.CLAIMED,)),
                ("quarantined", (Gate.QUARANTINED,)),
            )
        ),
        select(agent_inbox.c.available_at)
        .where(
            agent_inbox.c.recipient_id == bindparam("recipient"),
            agent_inbox.c.sequence_number
            == select(func.min(_LOWEST.c.sequence_number)).scalar_subquery(),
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
        is_called(bindparam("recipient")).label("called"),
    )
    .select_from(inbox)
    .where(inbox.c.recipient_id == bindparam("recipient"))
)


# MERGED restante/inbox/inbox_narrowing
# Which agents of a tenant a table of inboxes shows, and by which index they are found.

FULL = 0.8
"""From this share of its `max_pending` on an inbox is about to be full."""
LAY = inbox_depth.c
"""What the last sample says of an inbox; null: nothing lay in it."""


class Which(StrEnum):
    """Which of those that are not removed; or the removed ones."""

    ACTIVE = "active"
    AWAY = "away"
    AWAY_WITH_MAIL = "away_with_mail"
    PAUSED = "paused"
    FULL = "full"
    DISABLED = "disabled"
    REMOVED = "removed"


_IDLE = frozenset({Which.PAUSED, Which.DISABLED, Which.REMOVED})


@dataclass(frozen=True, slots=True, kw_only=True)
class Narrowing:
    """Of a tenant's agents those; `most`: the limit of an inbox that has none of its own."""

    tenant_id: bytes
    now: datetime
    most: int
    which: Which | None = None
    begins: str = ""

    def agents(self) -> Select[Any]:
        """Them, for `machine_of`, each beside how its inbox stood; found by name, unless they are few."""
        if self.which is Which.FULL:
            found = self._may_be_full()
            agents = found.join(principal, principal.c.principal_id == found.c.recipient_id)
            return self._of(agents)
        index = BY_STATUS if self.which in _IDLE else BY_NAME
        return self._of(principal).with_hint(principal, index, "mysql")

    def along(self, column: ColumnElement[Any]) -> Select[Any]:
        """Those that have a row in the column's table (standing or presence), by that column's index.

        Where those that are looked for may be few, they are found first instead.
        """
        if self.begins or self.which is Which.FULL or self.which in _IDLE:
            return self.agents()
        table = column.table
        index = f"FORCE INDEX (ix_{table.name}_tenant_id_{column.key}_recipient_id)"
        return (
            self._of(table.join(principal, _its(table)), table)
            .where(table.c.tenant_id == self.tenant_id)
            .with_hint(table, index, "mysql")
            .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        )

    def limited(self) -> Select[Any]:
        """Those that have a limit of their own, if something lay in their inboxes."""
        return (
            self._of(principal.join(inbox_depth, _its(inbox_depth)), inbox_depth)
            .where(principal.c.max_pending.is_not(None))
            .with_hint(
                principal, "FORCE INDEX (ix_restante_principal_tenant_id_max_pending)", "mysql"
            )
            .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        )

    def _of(self, source: FromClause, joined: FromClause | None = None) -> Select[Any]:
        for table in (inbox_depth, presence):
            if table is not joined:
                source = source.outerjoin(table, _its(table))
        query = select(*machines().selected_columns).select_from(source)
        query = query.where(
            principal.c.tenant_id == self.tenant_id,
            principal.c.kind == PrincipalKind.AGENT.value,
            self._let_through(self.which),
        )
        if self.begins:
            query = query.where(principal.c.name.startswith(self.begins, autoescape=True))
        return query

    def _let_through(self, which: Which | None) -> ColumnElement[bool]:
        status = principal.c.status
        active = status == MachineStatus.ACTIVE.value
        there = status != MachineStatus.REMOVED.value
        match which:
            case None:
                return there
            case Which.ACTIVE | Which.DISABLED | Which.REMOVED:
                return status == which.value
            case Which.PAUSED:
                return and_(active, principal.c.paused == true())
            case Which.FULL:
                room = func.coalesce(principal.c.max_pending, self.most)
                return and_(there, FULL * room <= LAY.unsettled)
            case Which.AWAY:
                since = presence.c.last_seen_at
                unseen = or_(since.is_(None), since <= self.now - POLLS)
                heard = or_(_streams(self.now), is_called(principal.c.principal_id))
                return and_(active, not_(principal.c.paused), unseen, not_(heard))
            case Which.AWAY_WITH_MAIL:
                return and_(self._let_through(Which.AWAY), LAY.pending > 0)

    def _may_be_full(self) -> FromClause:
        """By what lay in them for the usual limit, and all that have another."""
        usual = select(LAY.recipient_id).where(
            LAY.tenant_id == self.tenant_id, LAY.unsettled >= FULL * self.most
        )
        others = select(principal.c.principal_id).where(
            principal.c.tenant_id == self.tenant_id, principal.c.max_pending.is_not(None)
        )
        return union(usual, others).subquery("may_be_full")


def _streams(now: datetime) -> ColumnElement[bool]:
    return exists(
        select(literal(1))
        .select_from(open_stream.join(node, node.c.node_id == open_stream.c.node_id))
        .where(
            open_stream.c.recipient_id == principal.c.principal_id,
            node.c.seen_at > now - STREAM_ALIVE,
        )
    )


def _its(table: FromClause) -> ColumnElement[bool]:
    return table.c.recipient_id == principal.c.principal_id


# MERGED restante/inbox/inbox_table
# The inboxes of a tenant as a table: narrowed, in the order of a column, paged by the last row's place.
#
# What lies in an inbox is ordered by the last sample, since no page counts events to find its rows: first
# those that have something to be ordered by, along an index of the sample, then the others by name. Read
# are those shown and those that a filter passes over.


class By(StrEnum):
    """What inboxes are ordered by."""

    NAME = "name"
    PENDING = "pending"
    OLDEST = "oldest"
    CLAIMED = "claimed"
    QUARANTINED = "quarantined"
    SEEN = "seen"


@dataclass(frozen=True, slots=True)
class InboxPage:
    """`slot_at`: the half hour of the sample that they are ordered by; None: nothing was sampled yet."""

    lines: Sequence[InboxLine]
    next_page_token: str | None
    slot_at: datetime | None


def list_inboxes(
    session: Session,
    administrator: Administrator,
    *,
    limit: int,
    token: str | None = None,
    which: Which | None = None,
    begins: str = "",
    by: By = By.NAME,
    backwards: bool = False,
) -> InboxPage:
    """A page of them: by name from a to z; the most, the longest waiting and the last seen first.

    `begins`: those whose name begins like that. What has nothing to be ordered by comes last, either way.
    Raises PageTokenInvalid and what `Administrator.require` does.
    """
    administrator.require(Right.EVENTS_READ)
    tenant_id, now = administrator.tenant_id, database_now(session)
    of = ("inboxes", tenant_id.hex(), which or "", begins, by, str(backwards))
    place = pagination.take(session, of, token)
    narrowing = Narrowing(
        tenant_id=tenant_id,
        now=now,
        most=context(session).limits.max_pending,
        which=which,
        begins=begins,
    )
    rows: list[Any] = []
    column = _COLUMNS.get(by)
    if column is not None and (place is None or place[0] is not None):
        falls = (by is not By.OLDEST) is not backwards
        rows += _first(session, narrowing, column, place, limit + 1, falls=falls)
        place = None
    if len(rows) <= limit and not _all_have(which, by):
        falls = by is By.NAME and backwards
        rows += _others(session, narrowing, column, place, limit + 1 - len(rows), falls=falls)
    shown, more = pagination.cut(session, of, rows, limit, _place)
    sampled = fresh_depths(session, tenant_id, [row.principal_id for row in shown], now)
    lines = [line_of(session, machine_of(row), now, sampled) for row in shown]
    return InboxPage(lines, more, latest_slot(session, tenant_id))


def _first(
    session: Session,
    narrowing: Narrowing,
    column: ColumnElement[Any],
    place: Any,
    limit: int,
    *,
    falls: bool,
) -> Sequence[Any]:
    """Those that have something to be ordered by, after that place; what is alike goes by id."""
    query, id_ = narrowing.along(column), column.table.c.recipient_id
    query = query.add_columns(column.label("place")).where(_something(column))
    if place is not None:
        said, last = place[0], bytes.fromhex(place[1])
        value = datetime.fromisoformat(said) if isinstance(said, str) else said
        further = column < value if falls else column > value
        query = query.where(
            or_(further, and_(column == value, id_ < last if falls else id_ > last))
        )
    order = [column.desc(), id_.desc()] if falls else [column.asc(), id_.asc()]
    return session.connection().execute(query.order_by(*order).limit(limit)).all()


def _others(
    session: Session,
    narrowing: Narrowing,
    column: ColumnElement[Any] | None,
    place: Any,
    limit: int,
    *,
    falls: bool,
) -> Sequence[Any]:
    """Those that have nothing to be ordered by, by name after that place."""
    name = principal.c.name
    query = narrowing.agents().add_columns(null().label("place"))
    if column is not None:
        query = query.where(~_something(column))
    if place is not None:
        query = query.where(name < place[1] if falls else name > place[1])
    query = query.order_by(name.desc() if falls else name.asc()).limit(limit)
    return session.connection().execute(query).all()


def _something(column: ColumnElement[Any]) -> ColumnElement[bool]:
    """Whether an agent stands in the column's order; never NULL, so its opposite finds all others."""
    said = column > 0 if column.type.python_type is int else column.is_not(None)
    return and_(column.table.c.tenant_id.is_not(None), said)


def _all_have(which: Which | None, by: By) -> bool:
    """Whether nobody is among them without something to be ordered by."""
    return which is Which.AWAY_WITH_MAIL and by in (By.PENDING, By.OLDEST)


def _place(row: Any) -> list[Any]:
    """As a token has it: the figure and the id, or nothing and the name."""
    if row.place is None:
        return [None, row.name]
    said = row.place.isoformat() if isinstance(row.place, datetime) else row.place
    return [said, row.principal_id.hex()]


_COLUMNS: dict[By, ColumnElement[Any]] = {
    By.PENDING: LAY.pending,
    By.OLDEST: LAY.oldest_at,
    By.CLAIMED: LAY.claimed,
    By.QUARANTINED: LAY.quarantined,
    By.SEEN: presence.c.last_seen_at,
}


# MERGED restante/signals/stream_list
# The streams that an agent has open, as its tenant's operators see them.

MOST__STREAM_LIST = 50
"""An agent has eight; those of processes that have died may still stand there for a moment."""


@dataclass(frozen=True, slots=True)
class OpenStream:
    """`node`: which process of which host serves it, by a name that says nothing of either."""

    opened_at: datetime
    node: str
    node_seen_at: datetime


def list_streams(session: Session, who: Administrator, agent: Machine) -> list[OpenStream]:
    """Those that are open, oldest first; `agent` is of the tenant. Raises as `Administrator.require`."""
    who.require(Right.EVENTS_READ)
    rows = session.connection().execute(
        select(open_stream.c.opened_at, open_stream.c.node_id, node.c.seen_at)
        .join(node, node.c.node_id == open_stream.c.node_id)
        .where(
            open_stream.c.recipient_id == agent.id,
            node.c.seen_at > database_now(session) - STREAM_ALIVE,
        )
        .order_by(open_stream.c.opened_at)
        .limit(MOST__STREAM_LIST)
    )
    return [OpenStream(row.opened_at, row.node_id.hex()[-8:], row.seen_at) for row in rows]
