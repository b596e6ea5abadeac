"""Tell producers how a recipient can be reached at the moment, and how many events it has pending.

The values are approximate. Each process queries a recipient at most a few times per second.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, SQLColumnExpression, bindparam, exists, func, select
from sqlalchemy.orm import Session

from restante.cache import LRUCache
from restante.inbox.events.indexes import select_in_states
from restante.inbox.reading.summary import MAX_POLL_MS
from restante.lifecycle import PENDING_STATES
from restante.models.accounts import Client
from restante.models.callbacks import Callback
from restante.models.inbox import Inbox, Presence
from restante.models.notifications import Node, OpenStream
from restante.notifications.registry import NODE_TIMEOUT
from restante.storage.clock import clock_offset, format_timestamp, utc_now
from restante.storage.statements import CompiledStatement

MAX_RECIPIENTS_WITH_PRESENCE = 10
"""The response to a publication with more recipients than this omits presence."""

COUNT_CAP = 10_000
POLLING_WINDOW = timedelta(milliseconds=MAX_POLL_MS * 2)
"""An agent seen within this time counts as polling. It is twice the longest poll interval."""

_CACHE_SECONDS = 1.0
_MAX_QUERIES = 5
"""Queries per recipient within `_CACHE_SECONDS`. Beyond that, new events are added to the last count."""
_LONG_QUEUE = 100
"""A queue this long is counted only once per `_CACHE_SECONDS`, because the inbox is locked meanwhile."""
_CACHE_SIZE = 10_000


class RecipientPresenceRow(NamedTuple):
    """The signs that an agent is online, and the length of its queue."""

    now: datetime
    last_seen_at: datetime | None
    stream_seen_at: datetime | None
    has_callback: bool
    answered_by_people: bool | None
    head: int
    pending: int


class PresenceRow(NamedTuple):
    """The signs that an agent is online."""

    recipient_id: bytes
    now: datetime
    last_seen_at: datetime | None
    stream_seen_at: datetime | None
    has_callback: bool
    answered_by_people: bool | None


@dataclass(slots=True)
class _CacheEntry:
    cached_at: float
    query_count: int
    row: RecipientPresenceRow
    arrived: int = 0

    @property
    def may_query(self) -> bool:
        return self.query_count < _MAX_QUERIES and self.row.pending < _LONG_QUEUE


class PresenceCache:
    """A per-process cache of the presence of recipients."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._entries: LRUCache[bytes, _CacheEntry] = LRUCache(_CACHE_SIZE)

    def get(self, session: Session, heads: Mapping[bytes, int]) -> dict[bytes, dict[str, Any]]:
        """Return each recipient's presence, in the form of `get_presence`.

        Args:
            session: The open transaction. Its events must already be written.
            heads: The highest sequence number that the request assigned, or 0, by recipient id.
        """
        now = self._clock()
        entries = {agent: entry for agent in heads if (entry := self._get_fresh(agent, now))}
        due = [agent for agent in heads if agent not in entries or entries[agent].may_query]
        for agent, row in _query(session, due).items():
            entry = entries.setdefault(agent, _CacheEntry(now, 0, row))
            entry.query_count, entry.row, entry.arrived = entry.query_count + 1, row, 0
            self._entries.put(agent, entry)
        found = {}
        for agent, entry in entries.items():
            entry.arrived = max(entry.arrived, heads[agent] - entry.row.head)
            found[agent] = _serialize(session, entry.row, arrived=entry.arrived)
        return found

    def _get_fresh(self, recipient_id: bytes, now: float) -> _CacheEntry | None:
        entry = self._entries.get(recipient_id)
        return None if entry is None or now - entry.cached_at > _CACHE_SECONDS else entry


def get_presence(session: Session, recipient_id: bytes) -> dict[str, Any]:
    """Query a recipient's presence, without the cache.

    Returns:
        A dict with `mode` (people, stream, callback, poll or away), `last_seen_at` and `pending`. It also
        has `capped` if more than `COUNT_CAP` events are pending.
    """
    return get_recipient_presences(session, [recipient_id])[recipient_id]


def get_recipient_presences(
    session: Session, recipient_ids: Sequence[bytes]
) -> dict[bytes, dict[str, Any]]:
    """Query the presence of several recipients in one round trip, by recipient id."""
    rows = _query(session, recipient_ids)
    return {recipient_id: _serialize(session, row) for recipient_id, row in rows.items()}


def _query(session: Session, agent_ids: Sequence[bytes]) -> dict[bytes, RecipientPresenceRow]:
    values = [{"recipient": agent_id} for agent_id in agent_ids]
    results = _SELECT_PRESENCE.rows_for_each(session, values)
    return {agent_id: row for agent_id, (row,) in zip(agent_ids, results, strict=True)}


def get_presences(session: Session, recipient_ids: list[bytes]) -> dict[bytes, dict[str, Any]]:
    """Query only `mode` and `last_seen_at` of several recipients, by recipient id."""
    rows = map(PresenceRow._make, session.execute(_SELECT_PRESENCES, {"recipients": recipient_ids}))
    return {row.recipient_id: _serialize_presence(session, row) for row in rows}


def _serialize_presence(
    session: Session, row: PresenceRow | RecipientPresenceRow
) -> dict[str, Any]:
    now = row.now + clock_offset(session)
    return {
        "mode": _mode(row, now),
        "last_seen_at": format_timestamp(row.last_seen_at),
    }


def _serialize(session: Session, row: RecipientPresenceRow, *, arrived: int = 0) -> dict[str, Any]:
    pending = row.pending + arrived
    result = _serialize_presence(session, row) | {"pending": min(pending, COUNT_CAP)}
    return result | {"capped": True} if pending > COUNT_CAP else result


def _mode(row: PresenceRow | RecipientPresenceRow, now: datetime) -> str:
    """Return the fastest way in which the agent currently learns of new events."""
    if row.answered_by_people:
        return "people"
    if row.stream_seen_at is not None and now - row.stream_seen_at < NODE_TIMEOUT:
        return "stream"
    if row.has_callback:
        return "callback"
    seen_at = row.last_seen_at
    return "poll" if seen_at is not None and now - seen_at < POLLING_WINDOW else "away"


def has_active_callback(agent_id: Any) -> ColumnElement[bool]:
    """Build the SQL condition that an agent has an active callback that is not paused or slowed."""
    return exists().where(
        Callback.agent_id == agent_id,
        Callback.status == "active",
        Callback.circuit != "open",
        Callback.retry_at.is_(None),
    )


def _build_presence_columns(agent_id: Any) -> list[SQLColumnExpression[Any]]:
    return [
        utc_now().label("now"),
        select(Presence.last_seen_at).filter_by(recipient_id=agent_id).label("last_seen_at"),
        select(func.max(Node.seen_at))
        .select_from(OpenStream)
        .join(Node, Node.node_id == OpenStream.node_id)
        .where(OpenStream.recipient_id == agent_id)
        .label("stream_seen_at"),
        has_active_callback(agent_id).label("has_callback"),
        select(Client.answered_by_people)
        .filter_by(principal_id=agent_id)
        .label("answered_by_people"),
    ]


_SELECT_PRESENCES = select(Inbox.recipient_id, *_build_presence_columns(Inbox.recipient_id)).where(
    Inbox.recipient_id.in_(bindparam("recipients", expanding=True))
)
_PENDING = (
    select_in_states(*PENDING_STATES)
    .where(Inbox.recipient_id == bindparam("recipient"))
    .limit(COUNT_CAP + 1)
    .subquery()
)
_SELECT_PRESENCE = CompiledStatement(
    select(
        *_build_presence_columns(bindparam("recipient")),
        select(func.coalesce(func.max(Inbox.head), 0))
        .where(Inbox.recipient_id == bindparam("recipient"))
        .label("head"),
        select(func.count()).select_from(_PENDING).label("pending"),
    ),
    RecipientPresenceRow,
)
