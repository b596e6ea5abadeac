"""How a recipient can be reached just now. A hint for producers, counted a few times a second."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, bindparam, exists, func, literal, select
from sqlalchemy.orm import Session

from restante.cache import Recent
from restante.inbox.envelope import instant
from restante.inbox.summary import STREAM_ALIVE, STREAM_OPEN_MS
from restante.lifecycle import PENDING_GATES
from restante.storage.clock import offset, utc_now
from restante.storage.mysql.statements import Statement
from restante.storage.tables.accounts import project
from restante.storage.tables.inbox import agent_inbox, inbox, presence
from restante.storage.tables.notifications import node, open_stream
from restante.storage.tables.webhooks import callback

MOST_RECIPIENTS = 10
"""A publication to more is not told."""

COUNTED = 10_000
POLLS = timedelta(milliseconds=STREAM_OPEN_MS * 2)
"""Seen within this time, an agent polls; the server never asks for a longer pause than half of it."""

_FRESH_SECONDS = 1.0
_LOOKS = 5
"""At one recipient in that time; who is published to more often is told what that adds up to."""
_FEW = 100
"""More are counted once in that time: the publisher holds the inbox's row meanwhile."""
_KEPT = 10_000


class ReachabilityRow(NamedTuple):
    """The signs that an agent is online, and the length of its queue."""

    now: datetime
    head: int
    last_seen_at: datetime | None
    stream_seen_at: datetime | None
    called: bool
    pending: int


@dataclass(slots=True)
class _Known:
    at: float
    looks: int
    row: ReachabilityRow
    arrived: int = 0


class Reachability:
    """What one process knows of recipients that are published to often, with what has come since."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._known: Recent[bytes, _Known] = Recent(_KEPT)

    def of(self, session: Session, heads: Mapping[bytes, int]) -> dict[bytes, dict[str, Any]]:
        """`heads`: {recipient: highest sequence of the call, or 0} → {recipient: {mode, last_seen_at, …}}.

        `mode`: stream, callback, poll or away; `pending`, with `capped`. After the events are written.
        """
        now = self._clock()
        told = {}
        for recipient_id, head in heads.items():
            known, asked = self._known.get(recipient_id), {"recipient": recipient_id}
            if known is None or now - known.at > _FRESH_SECONDS:
                known = _Known(now, 1, _LOOK.rows(session, asked)[0])
                self._known.put(recipient_id, known)
            elif known.looks < _LOOKS and known.row.pending < _FEW:
                row = _LOOK.rows(session, asked)[0]
                known.looks, known.row, known.arrived = known.looks + 1, row, 0
            known.arrived = max(known.arrived, head - known.row.head)
            told[recipient_id] = _told(session, known.row, arrived=known.arrived)
        return told


def reach(session: Session, recipient_id: bytes) -> dict[str, Any]:
    """{mode, last_seen_at, pending, capped?} of one recipient, looked up now."""
    return reach_many(session, [recipient_id])[recipient_id]


def reach_many(session: Session, recipient_ids: Sequence[bytes]) -> dict[bytes, dict[str, Any]]:
    """The same of several, asked together → by recipient."""
    found = _LOOK.rows_of_each(session, [{"recipient": one} for one in recipient_ids])
    return {one: _told(session, row) for one, (row,) in zip(recipient_ids, found, strict=True)}


def _told(session: Session, row: ReachabilityRow, *, arrived: int = 0) -> dict[str, Any]:
    now, pending = row.now + offset(session), row.pending + arrived
    told: dict[str, Any] = {
        "mode": _mode(now, row.stream_seen_at, row.last_seen_at, called=bool(row.called)),
        "last_seen_at": instant(row.last_seen_at),
        "pending": min(pending, COUNTED),
    }
    return told | {"capped": True} if pending > COUNTED else told


def _mode(
    now: datetime, stream_seen_at: datetime | None, last_seen_at: datetime | None, *, called: bool
) -> str:
    """The fastest of the ways in which it learns that something is there."""
    if stream_seen_at is not None and now - stream_seen_at < STREAM_ALIVE:
        return "stream"
    if called:
        return "callback"
    return "poll" if last_seen_at is not None and now - last_seen_at < POLLS else "away"


def is_called(agent_id: Any) -> ColumnElement[bool]:
    """Whether a callback of the agent is active, and its receiver was not found dead."""
    return exists().where(
        callback.c.agent_id == agent_id,
        callback.c.status == "active",
        callback.c.circuit != "open",
    )


_PENDING = (
    select(literal(1).label("one"))
    # without the hint it is looked for through all that the inbox has ever had
    .with_hint(agent_inbox, "FORCE INDEX (ix_restante_agent_inbox_claim)", "mysql")
    .select_from(inbox)
    .join(project, project.c.tenant_id == inbox.c.tenant_id)
    .join(
        agent_inbox,
        (agent_inbox.c.recipient_id == inbox.c.recipient_id)
        & (agent_inbox.c.project_id == project.c.project_id)
        & agent_inbox.c.state.in_([state.value for state in PENDING_GATES]),
    )
    .where(inbox.c.recipient_id == bindparam("recipient"))
    .limit(COUNTED + 1)
    .subquery()
)
_LOOK = Statement(
    select(
        utc_now().label("now"),
        select(func.coalesce(func.max(inbox.c.head), 0))
        .where(inbox.c.recipient_id == bindparam("recipient"))
        .scalar_subquery()
        .label("head"),
        select(presence.c.last_seen_at)
        .where(presence.c.recipient_id == bindparam("recipient"))
        .scalar_subquery()
        .label("last_seen_at"),
        select(func.max(node.c.seen_at))
        .select_from(open_stream)
        .join(node, node.c.node_id == open_stream.c.node_id)
        .where(open_stream.c.recipient_id == bindparam("recipient"))
        .scalar_subquery()
        .label("stream_seen_at"),
        is_called(bindparam("recipient")).label("called"),
        select(func.count()).select_from(_PENDING).scalar_subquery().label("pending"),
    ),
    ReachabilityRow,
)
