"""Work that was claimed, whose lease ended, and that nobody has taken up again.

Claims take the lowest sequence of a rank first, so what was claimed once stands before what never was:
some events at the head of each project's queue tell.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.identity.administrators import Administrator
from restante.identity.projects import projects_of
from restante.identity.roles import Right
from restante.inbox.claim_order import select_claimable
from restante.inbox.inbox_list import InboxLine
from restante.inbox.lifecycle import ClaimEnd, Gate, Status
from restante.storage.clock import database_now
from restante.storage.statement import Statement
from restante.storage.tables.events import agent_inbox
from restante.storage.tables.failures import event_failure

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
