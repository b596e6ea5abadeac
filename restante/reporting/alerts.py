"""What a tenant's operators should look at first: causes of quarantine, and inboxes that wait for somebody.

The inboxes looked at are those that hold the most by the last sample and, where it knows of few, those
that may by the bound that publishing keeps: events are not counted to find them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from sqlalchemy import bindparam, func, select
from sqlalchemy.orm import Session

from restante.accounts.clients import Machine, MachineStatus, find_machine, machine_of
from restante.accounts.operators import Administrator
from restante.accounts.projects import projects_of
from restante.context import context
from restante.inbox.leasing.claim_order import select_claimable
from restante.inbox.publishing.reachability import POLLS
from restante.lifecycle import ClaimEnd, Gate, Status
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Right
from restante.quarantine.causes import Group, list_groups
from restante.quarantine.selection import Filter
from restante.reporting.escalations import Escalation, list_unread
from restante.reporting.inboxes import FULL, LAY, MOST, InboxLine, Narrowing, line_of
from restante.stats.inbox_history import fresh_depths, fresh_standing
from restante.stats.samples import ALL, Measure
from restante.stats.tenant_history import Standing
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.mysql.statements import Statement
from restante.storage.tables.accounts import principal
from restante.storage.tables.inbox import agent_inbox, inbox
from restante.storage.tables.quarantine import event_failure
from restante.storage.tables.stats import inbox_depth, sample

# MERGED restante/inbox/filling
# Inboxes that are about to be full: what is published to them is refused soon.

COUNTED = 20


@dataclass(frozen=True, slots=True)
class Filling:
    """Of `most` unsettled events it had so many in the last sample."""

    agent: Machine
    unsettled: int
    most: int


def list_filling(session: Session, administrator: Administrator) -> list[Filling]:
    """The tenant's, the fullest first; at most COUNTED.

    Read are the deepest of those with the usual limit, and all that have another.
    """
    administrator.require(Right.EVENTS_READ)
    most, own = context(session).limits.max_pending, principal.c.max_pending
    of = Narrowing(tenant_id=administrator.tenant_id, now=database_now(session), most=most)
    usual = of.along(LAY.unsettled).where(own.is_(None), LAY.unsettled >= FULL * most)
    limited = of.limited().where(LAY.unsettled >= FULL * own)
    found = []
    for query, share in ((usual, LAY.unsettled), (limited, LAY.unsettled / own)):
        rows = session.connection().execute(
            query.add_columns(LAY.unsettled).order_by(share.desc()).limit(COUNTED)
        )
        found += [Filling(machine_of(row), row.unsettled, row.max_pending or most) for row in rows]
    found.sort(key=lambda one: (-one.unsettled / one.most, one.agent.name))
    return found[:COUNTED]


# MERGED restante/inbox/untaken
# Work that was claimed, whose lease ended, and that nobody has taken up again.
#
# Claims take the lowest sequence of a rank first, so what was claimed once stands before what never was:
# some events at the head of each project's queue tell.

SINCE = timedelta(minutes=1)
"""Whoever is there takes up what can be claimed sooner than that."""
LOOKED_AT = 100
"""Events at the head of a queue."""


class ClaimEndRow(NamedTuple):
    """The time at which a claim ended."""

    ended_at: datetime


class FailedEventIdRow(NamedTuple):
    """The id of an event that has failed."""

    event_id: bytes


class FailureTimeRow(NamedTuple):
    """The time of an event's failure."""

    failed_at: datetime


@dataclass(frozen=True, slots=True)
class Untaken:
    """So many of an inbox; `since`: when the first of their leases ended."""

    line: InboxLine
    count: int
    since: datetime


def list_untaken(
    session: Session, administrator: Administrator, lines: Sequence[InboxLine]
) -> list[Untaken]:
    """Of these inboxes those that have some, the one that waits longest first."""
    administrator.require(Right.EVENTS_READ)
    tenant_id = administrator.tenant_id
    projects = [one.id for one in projects_of(session, tenant_id).values()]
    before = database_now(session) - SINCE
    found = []
    for line in lines:
        if not line.counts[Status.PENDING] and not line.counts[Status.CLAIMED]:
            continue
        of = {"tenant": tenant_id, "recipient": line.agent.id, "before": before}
        ends = [row.ended_at for row in _ENDED.rows(session, of)]
        if projects and _HAS_FAILED.rows(session, of):
            heads = _GIVEN_BACK.rows_of_each(session, [{**of, "project": id_} for id_ in projects])
            ends += [row.failed_at for rows in heads for row in rows]
        if ends:
            found.append(Untaken(line, len(ends), min(ends)))
    return sorted(found, key=lambda one: one.since)


# leases over whose rows nobody has rewritten: no maintenance runs, and nobody has looked
_ENDED = Statement(
    select(agent_inbox.c.claim_expires_at.label("ended_at"))
    .with_hint(agent_inbox, "FORCE INDEX (ix_restante_agent_inbox_recipient_id_due_at)", "mysql")
    .where(
        agent_inbox.c.recipient_id == bindparam("recipient"),
        agent_inbox.c.due_at <= bindparam("before"),
        agent_inbox.c.state == Gate.CLAIMED.value,
    )
    .order_by(agent_inbox.c.due_at)
    .limit(LOOKED_AT),
    ClaimEndRow,
)
_HAS_FAILED = Statement(
    select(event_failure.c.event_id)
    .with_hint(event_failure, "FORCE INDEX (ix_restante_event_failure_by_inbox)", "mysql")
    .where(
        event_failure.c.tenant_id == bindparam("tenant"),
        event_failure.c.recipient_id == bindparam("recipient"),
        event_failure.c.quarantined_at.is_(None),
    )
    .limit(1),
    FailedEventIdRow,
)
_HEADS = (
    select_claimable(agent_inbox.c.event_id, agent_inbox.c.claim_ended_by)
    .limit(LOOKED_AT)
    .subquery()
)
_GIVEN_BACK = Statement(
    select(event_failure.c.failed_at)
    .join_from(_HEADS, event_failure, event_failure.c.event_id == _HEADS.c.event_id)
    .where(
        _HEADS.c.claim_ended_by == ClaimEnd.LEASE_OVER.value,
        event_failure.c.failed_at <= bindparam("before"),
    ),
    FailureTimeRow,
)


# MERGED restante/inbox/attention

INBOXES = 20
CAUSES = 3
UNREAD = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class Attention:
    """`inboxes`: the deepest, with something that is not done; `all_seen`: there are no others.

    `away`: those of them with pending mail whose agent has not been there lately; `paused`, `disabled`:
    with mail. `filling`: of all inboxes. `untaken`: leases that ended, of those looked at. Of agents that are
    removed nobody has anything to do. `unread`: of the newest events that the operators were told of, those
    that still wait. `sampled`: all inboxes by the last sample, None where nobody samples.
    """

    causes: Sequence[Group]
    more_causes: int
    inboxes: Sequence[InboxLine]
    all_seen: bool
    away: Sequence[InboxLine]
    paused: Sequence[InboxLine]
    disabled: Sequence[InboxLine]
    filling: Sequence[Filling]
    untaken: Sequence[Untaken]
    unread: Sequence[Escalation]
    sampled: Standing | None
    oldest_sampled_at: datetime | None

    def total(self, status: Status) -> tuple[int, bool]:
        """Events of that state in all inboxes, and whether there may be more.

        Where not all were looked at, as many as the last sample says, if it says anything of that state.
        """
        counts = [line.counts[status] for line in self.inboxes]
        least, capped = sum(min(count, MOST) for count in counts), max(counts, default=0) > MOST
        if self.all_seen:
            return least, capped
        told = {Status.PENDING: "pending", Status.CLAIMED: "claimed"}.get(status)
        if self.sampled is None or told is None:
            return least, True
        return max(least, getattr(self.sampled, told)), False

    @property
    def oldest_pending_at(self) -> datetime | None:
        """The first instant at which one that waits became available."""
        known = [line.oldest_pending_at for line in self.inboxes]
        known += [] if self.all_seen else [self.oldest_sampled_at]
        return min((one for one in known if one is not None), default=None)


def attention(session: Session, administrator: Administrator) -> Attention:
    """Now. Costs a few statements an inbox looked at, each bounded by an index."""
    administrator.require(Right.EVENTS_READ)
    groups = list_groups(session, administrator, Filter())
    now = database_now(session)
    ids = _deepest(session, administrator.tenant_id, INBOXES + 1)
    sampled = fresh_depths(session, administrator.tenant_id, ids[:INBOXES], now)
    lines = []
    for recipient_id in ids[:INBOXES]:
        public_id = encode_id(Prefix.AGENT, recipient_id)
        agent = find_machine(session, administrator.tenant_id, PrincipalKind.AGENT, public_id)
        line = line_of(session, agent, now, sampled)
        if any(line.counts.values()):
            lines.append(line)
    lines.sort(key=lambda line: -line.counts[Status.PENDING])
    standing = fresh_standing(session, administrator.tenant_id, now)
    told, _ = list_unread(session, administrator, limit=UNREAD)
    there = [one for one in lines if one.agent.status is not MachineStatus.REMOVED]
    waiting = [line for line in there if line.counts[Status.PENDING]]
    active = [one for one in waiting if one.agent.status is MachineStatus.ACTIVE]
    return Attention(
        causes=groups[:CAUSES],
        more_causes=max(0, len(groups) - CAUSES),
        inboxes=lines,
        all_seen=len(ids) <= INBOXES,
        away=[one for one in active if not one.agent.paused and _is_away(one, now)],
        filling=list_filling(session, administrator),
        untaken=list_untaken(session, administrator, there),
        paused=[one for one in active if one.agent.paused],
        unread=[one for one in told if one.status is Status.PENDING],
        disabled=[one for one in waiting if one.agent.status is not MachineStatus.ACTIVE],
        sampled=standing,
        oldest_sampled_at=now - standing.waits
        if standing is not None and standing.pending
        else None,
    )


def _deepest(session: Session, tenant_id: bytes, limit: int) -> list[bytes]:
    """By the last sample, then those in which something may lie: came since, or was never sampled."""
    asked = (
        select(inbox_depth.c.recipient_id)
        .where(inbox_depth.c.tenant_id == tenant_id)
        .order_by(inbox_depth.c.pending.desc(), inbox_depth.c.recipient_id.desc())
        .limit(limit)
    )
    ids = list(session.connection().execute(asked).scalars())
    if len(ids) < limit:
        bound = inbox.c.unsettled_bound + inbox.c.scheduled_total
        others = (
            select(inbox.c.recipient_id)
            .where(inbox.c.tenant_id == tenant_id, bound > 0, inbox.c.recipient_id.not_in(ids))
            .order_by(bound.desc())
            .limit(limit - len(ids))
        )
        ids += session.connection().execute(others).scalars()
    return ids


def _is_away(line: InboxLine, now: datetime) -> bool:
    seen = line.agent.last_seen_at
    return not (line.streams or line.called) and (seen is None or now - seen >= POLLS)


# MERGED restante/inbox/growth
# Inboxes that fall behind: how much deeper they are than a quarter of an hour ago, by the samples.

AGO = timedelta(minutes=15)
LOOKED_BACK = timedelta(minutes=5)
"""How much older the sample may be that is compared with."""
LEAST = 100
SHARE = 0.2


def growing(session: Session, lines: Sequence[InboxLine]) -> dict[str, int]:
    """By agent's public id, of those that grew by a fifth and a hundred events at least: how many more.

    Only inboxes that were among the deepest then have a sample; what is new on that list is not told of.
    """
    then = database_now(session) - AGO
    connection = session.connection()
    at = connection.execute(
        select(func.max(sample.c.sampled_at)).where(
            sample.c.sampled_at <= then,
            sample.c.sampled_at > then - LOOKED_BACK,
            sample.c.scope == ALL,
            sample.c.measure == Measure.PENDING,
        )
    ).scalar()
    if at is None or not lines:
        return {}
    ids = [line.agent.public_id for line in lines]
    rows = connection.execute(
        select(sample.c.scope, sample.c.amount).where(
            sample.c.sampled_at == at, sample.c.scope.in_(ids), sample.c.measure == Measure.PENDING
        )
    )
    before: Mapping[str, float] = {row.scope: row.amount for row in rows}
    found = {}
    for line in lines:
        pending, known = line.counts[Status.PENDING], before.get(line.agent.public_id)
        if known is not None and pending - known >= max(LEAST, SHARE * known):
            found[line.agent.public_id] = round(pending - known)
    return found
