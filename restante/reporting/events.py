"""A tenant's events, the newest first: of one inbox, or of those that last received something.

No index has all events of a tenant by time, so inboxes are walked back from their heads by their own
primary key, and merged. A page looks at EXAMINED events at most, and says so where that ended it.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import islice
from typing import Any, NamedTuple

import orjson
from sqlalchemy import and_, bindparam, or_, select
from sqlalchemy.orm import Session

from restante.accounts.clients import Machine
from restante.accounts.operators import Administrator
from restante.accounts.projects import projects_of
from restante.inbox.page_size import CONTENT, without_columns
from restante.inbox.read import status_gate
from restante.lifecycle import STATUS_OF, Gate, Status
from restante.permissions.roles import Right
from restante.reporting.event_detail import Brief
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.mysql.statements import Statement
from restante.storage.tables.inbox import agent_inbox, event_content, inbox, scheduled_event

# MERGED restante/inbox/event_list

EXAMINED = 500
"""What is rare is looked for over several pages, none of which takes much longer than one that is full."""
INBOXES = 30
"""So many are merged, those that last received something."""
FIRST = 20
CHUNK = 250


class ListedEventRow(NamedTuple):
    """An event in a list, with its envelope."""

    recipient_id: bytes
    sequence_number: int
    event_id: bytes
    project_id: bytes
    state: int
    attempts: int
    max_attempts: int
    claim_expires_at: datetime | None
    available_at: datetime
    expires_at: datetime | None
    due_at: datetime | None
    envelope: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """All that is given holds. `since`: available then or later; UTC."""

    recipient_id: bytes | None = None
    project_id: bytes | None = None
    type: str | None = None
    status: Status | None = None
    since: datetime | None = None

    @property
    def narrows(self) -> bool:
        """Events may have to be passed over."""
        return any(one is not None for one in (self.project_id, self.type, self.status))


@dataclass(frozen=True, slots=True, kw_only=True)
class Browsed(Brief):
    """An event of the list."""

    project: str
    producer: str
    attempts: int
    max_attempts: int
    available_at: datetime


@dataclass(frozen=True, slots=True)
class EventPage:
    """`cut`: it ended because it had looked at EXAMINED events. `some`: there are other inboxes."""

    events: list[Browsed]
    next_page_token: str | None
    cut: bool
    some: bool


def list_tenant_events(
    session: Session,
    administrator: Administrator,
    wanted: Wanted,
    *,
    limit: int,
    token: str | None = None,
) -> EventPage:
    """A page of those that have a sequence number. Raises PageTokenInvalid.

    What is scheduled has none, and what is archived has left its inbox's log.
    """
    administrator.require(Right.EVENTS_READ)
    # "the last hour" begins later on the next page, which is the same list
    of = ("events", administrator.tenant_id.hex(), repr(replace(wanted, since=None)))
    place = pagination.take(session, of, token)
    if place is None:
        below, some = _heads(session, administrator.tenant_id, wanted.recipient_id)
    else:
        below, some = {bytes.fromhex(id_): seq for id_, seq in place[0]}, place[1]
    now = database_now(session)
    chunk = min(CHUNK, max(FIRST, EXAMINED // max(1, len(below)))) if wanted.narrows else limit
    walks = [_walk(session, id_, seq, wanted.since, chunk) for id_, seq in below.items()]
    merged = heapq.merge(*walks, key=lambda row: (row.available_at, row.event_id), reverse=True)
    events: list[Browsed] = []
    for examined, row in enumerate(merged):
        fits = _fits(row, wanted, now)
        cut = examined >= EXAMINED
        if cut or (fits and len(events) == limit):
            left = [[id_.hex(), seq] for id_, seq in below.items() if seq > 1]
            return EventPage(events, pagination.give(session, of, [left, some]), cut, some)
        below[row.recipient_id] = row.sequence_number
        if fits:
            events.append(_browsed(row, now))
    return EventPage(events, None, cut=False, some=some)


def _heads(
    session: Session, tenant_id: bytes, recipient_id: bytes | None
) -> tuple[dict[bytes, int], bool]:
    """{inbox: below which number to begin} and whether the tenant has others."""
    asked = select(inbox.c.recipient_id, inbox.c.head).where(
        inbox.c.tenant_id == tenant_id, inbox.c.head > 0
    )
    if recipient_id is None:
        asked = asked.with_hint(
            inbox, "FORCE INDEX (ix_restante_inbox_tenant_id_changed_at)", "mysql"
        )
    else:
        asked = asked.where(inbox.c.recipient_id == recipient_id)
    rows = (
        session.connection()
        .execute(asked.order_by(inbox.c.changed_at.desc()).limit(INBOXES + 1))
        .all()
    )
    return {row.recipient_id: row.head + 1 for row in rows[:INBOXES]}, len(rows) > INBOXES


def _walk(
    session: Session, recipient_id: bytes, below: int, since: datetime | None, chunk: int
) -> Iterator[ListedEventRow]:
    """The inbox's events below a number, backwards, fetched as they are wanted."""
    most = FIRST
    while True:
        values = {"recipient": recipient_id, "below": below, "most": most}
        rows = _BACK.rows(session, values)
        for row in rows:
            if since is not None and row.available_at < since:
                return
            yield row
        if len(rows) < most:
            return
        below, most = rows[-1].sequence_number, chunk


def _fits(row: ListedEventRow, wanted: Wanted, now: datetime) -> bool:
    if wanted.project_id is not None and row.project_id != wanted.project_id:
        return False
    if wanted.status is not None and _status(row, now) is not wanted.status:
        return False
    return wanted.type is None or orjson.loads(row.envelope)["type"] == wanted.type


def _status(row: ListedEventRow, now: datetime) -> Status:
    return STATUS_OF[status_gate(row, Gate(row.state), now)]


def _browsed(row: ListedEventRow, now: datetime) -> Browsed:
    envelope = orjson.loads(row.envelope)
    producer = envelope["producer"]
    return Browsed(
        event_id=encode_id(Prefix.EVENT, row.event_id),
        recipient_id=encode_id(Prefix.AGENT, row.recipient_id),
        sequence_number=row.sequence_number,
        status=_status(row, now),
        type=envelope["type"],
        created_at=datetime.fromisoformat(envelope["created_at"].removesuffix("Z")),
        project=envelope["project"],
        producer=producer.get("name") or producer.get("id") or producer["kind"],
        attempts=row.attempts,
        max_attempts=row.max_attempts,
        available_at=row.available_at,
    )


_SHOWN = (
    *("recipient_id", "sequence_number", "event_id", "project_id", "state"),
    *("attempts", "max_attempts", "claim_expires_at", "available_at", "expires_at", "due_at"),
)
_BACK = Statement(
    select(*(agent_inbox.c[name] for name in _SHOWN), event_content.c.envelope)
    .with_hint(agent_inbox, "FORCE INDEX (PRIMARY)", "mysql")
    .join(
        event_content,
        (event_content.c.recipient_id == agent_inbox.c.recipient_id)
        & (event_content.c.sequence_number == agent_inbox.c.sequence_number),
    )
    .where(
        agent_inbox.c.recipient_id == bindparam("recipient"),
        agent_inbox.c.sequence_number < bindparam("below"),
    )
    .order_by(agent_inbox.c.sequence_number.desc())
    .limit(bindparam("most")),
    ListedEventRow,
)


# MERGED restante/inbox/inbox_events
# The events of an inbox as the operators of its tenant see them: of one state, in the order of claims.


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxRow:
    """An event in the list of its inbox. `key`: its ordering key."""

    event_id: str
    sequence_number: int | None
    status: Status
    type: str
    project: str
    producer: str
    priority: int
    key: str | None
    attempts: int
    max_attempts: int
    generation: int
    consumer: str | None
    claimed_at: datetime | None
    claim_expires_at: datetime | None
    available_at: datetime


def list_events(
    session: Session,
    administrator: Administrator,
    agent: Machine,
    status: Status | None,
    *,
    limit: int,
    token: str | None = None,
) -> tuple[list[InboxRow], str | None]:
    """An inbox's events of a state (None: pending, claimed and quarantined), in the order of claims.

    `agent` is of the tenant (`read_inbox`). Scheduled ones go by when they are due. Raises PageTokenInvalid.
    """
    administrator.require(Right.EVENTS_READ)
    of = ("inbox", agent.public_id, status or "")
    place = pagination.take(session, of, token)
    if status is Status.SCHEDULED:
        rows = _scheduled(session, agent.id, place, limit + 1)
    else:
        open_ = {Status.PENDING, Status.CLAIMED, Status.QUARANTINED}
        wanted = open_ if status is None else {status}
        states = [state for state, shown in STATUS_OF.items() if shown in wanted]
        ids = [one.id for one in projects_of(session, administrator.tenant_id).values()]
        parts = [
            _of_gate(session, agent.id, id_, g, place, limit + 1) for id_ in ids for g in states
        ]
        merged = heapq.merge(*parts, key=lambda row: (row.rank, row.sequence_number))
        rows = list(islice(merged, limit + 1))
    now = database_now(session)
    shown = rows[:limit]
    more = None
    if len(rows) > limit:
        last = shown[-1]
        at = (
            [last.due_at.isoformat(), last.event_id.hex()]
            if status is Status.SCHEDULED
            else [last.rank, last.sequence_number]
        )
        more = pagination.give(session, of, at)
    return [_row(row, now) for row in shown], more


def _of_gate(
    session: Session, recipient_id: bytes, project_id: bytes, state: Gate, place: Any, limit: int
) -> Sequence[Any]:
    query = (
        select(agent_inbox, event_content.c.envelope)
        .with_hint(agent_inbox, "FORCE INDEX (ix_restante_agent_inbox_claim)", "mysql")
        .join(
            event_content,
            (event_content.c.recipient_id == agent_inbox.c.recipient_id)
            & (event_content.c.sequence_number == agent_inbox.c.sequence_number),
        )
        .where(
            agent_inbox.c.recipient_id == recipient_id,
            agent_inbox.c.project_id == project_id,
            agent_inbox.c.state == state.value,
        )
        .order_by(agent_inbox.c.rank, agent_inbox.c.sequence_number)
        .limit(limit)
    )
    if place is not None:
        rank, sequence = place
        query = query.where(
            agent_inbox.c.rank >= rank,
            or_(
                agent_inbox.c.rank > rank,
                and_(agent_inbox.c.rank == rank, agent_inbox.c.sequence_number > sequence),
            ),
        )
    return session.connection().execute(query).all()


def _scheduled(session: Session, recipient_id: bytes, place: Any, limit: int) -> Sequence[Any]:
    table = scheduled_event.c
    query = (
        without_columns(select(scheduled_event), CONTENT)
        .where(table.recipient_id == recipient_id, table.due_at.is_not(None))
        .order_by(table.due_at, table.event_id)
        .limit(limit)
    )
    if place is not None:
        at, event_id = datetime.fromisoformat(place[0]), bytes.fromhex(place[1])
        query = query.where(
            table.due_at >= at,
            or_(table.due_at > at, and_(table.due_at == at, table.event_id > event_id)),
        )
    return session.connection().execute(query).all()


def _row(row: Any, now: datetime) -> InboxRow:
    envelope = orjson.loads(row.envelope)
    status = STATUS_OF[status_gate(row, Gate(row.state), now)]
    held = status is Status.CLAIMED
    producer = envelope["producer"]
    return InboxRow(
        event_id=encode_id(Prefix.EVENT, row.event_id),
        sequence_number=getattr(row, "sequence_number", None),
        status=status,
        type=envelope["type"],
        project=envelope["project"],
        producer=producer.get("name") or producer.get("id") or producer["kind"],
        priority=-row.rank,
        key=envelope["ordering_key"],
        attempts=getattr(row, "attempts", 0),
        max_attempts=row.max_attempts,
        generation=getattr(row, "claim_generation", 0),
        consumer=row.consumer if held else None,
        claimed_at=row.claimed_at if held else None,
        claim_expires_at=row.claim_expires_at if held else None,
        available_at=row.available_at,
    )
