"""Record which events an agent was shown, for receipts and unread escalations.

A read mark covers a range of sequence numbers in one project of one inbox. Only pages of the inbox
create marks. A page with `status=open` omits final events, so its marks form a second series that
does not apply to events that had ended by then. Within a series, ranges do not overlap, are only
appended and never change. That keeps an event's `read_at` fixed.

A request only adds marks to the process's `ReadBuffer`. A background job writes them.
"""

from __future__ import annotations

import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import datetime, timedelta
from itertools import islice
from typing import Any, NamedTuple

from cachetools import LRUCache
from sqlalchemy import bindparam, delete, func, insert, select, update

from restante.context import context
from restante.lifecycle import PENDING_STATES, State
from restante.notifications.presence import write_presence
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.prune import BATCH_SIZE
from restante.storage.tables.accounts import project
from restante.storage.tables.inbox import agent_inbox, presence, read_mark

FLUSH_INTERVAL_SECONDS = 10.0
"""One process writes the marks of an inbox at most this often."""

BUFFERED_FOR = timedelta(seconds=FLUSH_INTERVAL_SECONDS + 2)
"""How long a mark can stay buffered: the flush interval, plus slack for the job that writes it."""

FLUSH_INBOXES = 100
"""Inboxes whose marks are written in one transaction."""

RECHECK_INTERVAL = timedelta(days=1)
"""How long pruning leaves a mark alone after it found an event that still needs it."""

_CACHE_SIZE = 100_000


class LastReadMarkRow(NamedTuple):
    """The end of the latest read mark."""

    through_sequence: int


class ReadMarkRow(NamedTuple):
    """A range of sequence numbers that an agent has read."""

    after_sequence: int
    through_sequence: int
    open_only: bool
    read_at: datetime


class SequenceNumberRow(NamedTuple):
    """The sequence number of an event."""

    sequence_number: int


@dataclass(frozen=True, slots=True)
class Mark:
    """A project's events in the range (`after_sequence`, `through_sequence`] were read."""

    project_id: bytes
    open_only: bool
    after_sequence: int
    through_sequence: int
    read_at: datetime


Marks = Mapping[bytes, Sequence[Mark]]
"""Marks by recipient id, at most one for each project and series."""


class ReadBuffer:
    """The marks that this process has not written yet, merged per project and series."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._pending: dict[bytes, dict[tuple[bytes, bool], Mark]] = {}
        self._flushed_at: dict[bytes, float] = {}
        self._written: LRUCache[tuple[bytes, bytes, bool], int] = LRUCache(_CACHE_SIZE)

    def add(self, recipient_id: bytes, marks: Iterable[Mark]) -> None:
        """Buffer the marks that reach further than those already written."""
        with self._lock:
            for mark in marks:
                series = (mark.project_id, mark.open_only)
                if mark.through_sequence > self._written.get((recipient_id, *series), 0):
                    pending = self._pending.setdefault(recipient_id, {})
                    pending[series] = _merge(pending.get(series, mark), mark)

    def has_pending(self) -> bool:
        """Return whether a mark waits to be written."""
        return bool(self._pending)

    def due(self, *, throttled: bool = True) -> Marks:
        """Return the marks of up to `FLUSH_INBOXES` inboxes. They stay buffered until `confirm`."""
        since = self._clock() - FLUSH_INTERVAL_SECONDS
        with self._lock:
            self._flushed_at = {r: at for r, at in self._flushed_at.items() if at > since}
            ready = (r for r in self._pending if not (throttled and r in self._flushed_at))
            return {r: list(self._pending[r].values()) for r in islice(ready, FLUSH_INBOXES)}

    def confirm(self, written: Marks) -> None:
        """Drop marks that were committed, and keep those that were extended in the meantime."""
        with self._lock:
            for recipient_id, marks in written.items():
                self._flushed_at[recipient_id] = self._clock()
                pending = self._pending.pop(recipient_id, {})
                for mark in marks:
                    series = (mark.project_id, mark.open_only)
                    self._written[recipient_id, *series] = mark.through_sequence
                    if pending.get(series) == mark:
                        del pending[series]
                if pending:
                    self._pending[recipient_id] = pending


def write_marks(session: Session, marks: Marks) -> None:
    """Store the part of each mark that lies beyond the last stored mark of its series."""
    # The agents' presence rows are the lock. Inbox rows would make publishers wait.
    write_presence(session, marks)
    all_marks = [
        (recipient_id, mark)
        for recipient_id, inbox_fields in marks.items()
        for mark in inbox_fields
    ]
    if not all_marks:
        return
    ends = _LAST_MARK.rows_for_each(
        session,
        [{"recipient": r, "project": m.project_id, "open": m.open_only} for r, m in all_marks],
    )
    retention = timedelta(seconds=context(session).limits.retention_seconds)
    rows = []
    for (recipient_id, mark), last in zip(all_marks, ends, strict=True):
        after = max(mark.after_sequence, last[0].through_sequence if last else 0)
        if mark.through_sequence > after:
            inbox_fields = {"recipient_id": recipient_id, "prune_at": mark.read_at + retention}
            rows.append(asdict(replace(mark, after_sequence=after)) | inbox_fields)
    if rows:
        session.execute(insert(read_mark), rows)


def may_have_buffered_marks(session: Session, recipient_id: bytes, now: datetime) -> bool:
    """Return whether any process could be holding back marks of an inbox.

    A process holds marks back only after a flush. Every flush updates the agent's presence and
    leaves the inbox with a mark. The marks alone do not show when that was, because a flush stores
    nothing that another process has already stored.
    """
    query = {"recipient": recipient_id, "since": now - BUFFERED_FOR}
    return session.execute(_ACTIVE_READER, query).first() is not None


def read_times(session: Session, events: Sequence[Any]) -> dict[int, datetime]:
    """Return when events were first read, by sequence number. Unread events are left out.

    Args:
        session: The open transaction.
        events: `agent_inbox` rows of one inbox, with `recipient_id`, `project_id`,
            `sequence_number`, `state`, `expires_at`, `finished_at` and `first_claimed_at`.

    """
    times: dict[int, datetime] = {}
    for project_id in {event.project_id for event in events}:
        project_events = [event for event in events if event.project_id == project_id]
        numbers = [event.sequence_number for event in project_events]
        query = {
            "recipient": project_events[0].recipient_id,
            "project": project_id,
            "first": min(numbers),
            # Every mark ends at a different number, so this many reach the last event.
            "size": max(numbers) - min(numbers) + 1,
        }
        for marks in _MARKS_FROM.rows_for_each(
            session, [query | {"open": o} for o in (False, True)]
        ):
            ends = [mark.through_sequence for mark in marks]
            for event in project_events:
                number = event.sequence_number
                index = bisect_left(ends, number)
                if index < len(marks) and _covers(mark := marks[index], event):
                    times[number] = min(mark.read_at, times.get(number, mark.read_at))
    return times


def read_positions(session: Session, recipient_id: bytes) -> dict[str, int]:
    """Return the highest sequence number that an agent has read, by project slug."""
    positions: dict[str, int] = {}
    for row in session.execute(_POSITIONS, {"recipient": recipient_id}):
        positions[row.slug] = max(row.position, positions.get(row.slug, 0))
    return positions


def prune_marks(session: Session) -> int:
    """Delete old marks whose events are all archived, and return how many marks were examined.

    The archive has its own copy of `read_at`. A mark over an event that outlives retention, such as
    a quarantined one, is examined again after `RECHECK_INTERVAL`.
    """
    now = database_now(session)
    marks = session.execute(_PRUNABLE_MARKS, {"now": now}).all()
    if not marks:
        return 0
    keys = [
        {
            "recipient": mark.recipient_id,
            "project": mark.project_id,
            "open": mark.open_only,
            "after": mark.after_sequence,
            "through": mark.through_sequence,
        }
        for mark in marks
    ]
    found = list(zip(keys, _EVENT_WITHIN.rows_for_each(session, keys), strict=True))
    if unused := [key for key, events in found if not events]:
        session.execute(delete(read_mark).where(*_WHERE_MARK), unused)
    if needed := [{n: key[n] for n in key if n != "after"} for key, events in found if events]:
        postpone = update(read_mark).where(*_WHERE_MARK).values(prune_at=now + RECHECK_INTERVAL)
        session.execute(postpone, needed)
    return len(marks)


def _merge(old: Mark, new: Mark) -> Mark:
    """Return the mark that reaches further, extended over the other one if the ranges touch."""
    low, high = (old, new) if new.through_sequence > old.through_sequence else (new, old)
    if low.after_sequence < high.after_sequence <= low.through_sequence:
        return replace(high, after_sequence=low.after_sequence)
    return high


def _covers(mark: ReadMarkRow, event: Any) -> bool:
    """Return whether the first mark that ends at or after an event applies to it."""
    if event.sequence_number <= mark.after_sequence:
        return False
    if not mark.open_only or event.first_claimed_at is not None:
        return True
    # A page omits an event from `expires_at` on, even before its timer has run.
    can_expire = event.state in (*PENDING_STATES, State.EXPIRED)
    ended_at = event.expires_at if can_expire else event.finished_at
    return ended_at is None or ended_at > mark.read_at


_THROUGH = read_mark.c.through_sequence
_SERIES = (
    read_mark.c.recipient_id == bindparam("recipient"),
    read_mark.c.project_id == bindparam("project"),
    read_mark.c.open_only == bindparam("open"),
)
_WHERE_MARK = (*_SERIES, bindparam("through") == _THROUGH)
_LAST_MARK = CompiledStatement(
    select(_THROUGH).where(*_SERIES).order_by(_THROUGH.desc()).limit(1), LastReadMarkRow
)
_MARKS_FROM = CompiledStatement(
    select(read_mark.c.after_sequence, _THROUGH, read_mark.c.open_only, read_mark.c.read_at)
    .where(*_SERIES, bindparam("first") <= _THROUGH)
    .order_by(_THROUGH)
    .limit(bindparam("size")),
    ReadMarkRow,
)
_SERIES_ENDS = (
    select(read_mark.c.project_id, func.max(_THROUGH).label("position"))
    .where(read_mark.c.recipient_id == bindparam("recipient"))
    .group_by(read_mark.c.recipient_id, read_mark.c.project_id, read_mark.c.open_only)
    .subquery()
)
_POSITIONS = (
    select(project.c.slug, _SERIES_ENDS.c.position)
    .join_from(_SERIES_ENDS, project, project.c.project_id == _SERIES_ENDS.c.project_id)
    .order_by(project.c.slug)
)
_ACTIVE_READER = select(presence.c.recipient_id).where(
    presence.c.recipient_id == bindparam("recipient"),
    presence.c.last_seen_at > bindparam("since"),
    select(_THROUGH).where(read_mark.c.recipient_id == bindparam("recipient")).exists(),
)
_PRUNABLE_MARKS = (
    select(read_mark)
    .where(read_mark.c.prune_at < bindparam("now"))
    .order_by(read_mark.c.prune_at)
    .limit(BATCH_SIZE)
)
_EVENT_WITHIN = CompiledStatement(
    select(agent_inbox.c.sequence_number)
    .with_hint(agent_inbox, "FORCE INDEX (PRIMARY)", "mysql")
    .where(
        agent_inbox.c.recipient_id == bindparam("recipient"),
        agent_inbox.c.sequence_number > bindparam("after"),
        agent_inbox.c.sequence_number <= bindparam("through"),
    )
    .limit(1),
    SequenceNumberRow,
)
