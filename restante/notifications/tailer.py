"""The tailer reads the rings that other processes have committed.

Auto-increment ids are given before the commit, so a lower one can appear after a higher. The tailer
goes on from the highest it has seen and asks again, for longer than a statement may wait for a
lock, for the ids it has passed over. One statement a tick, whatever the number of streams.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import cache
from typing import NamedTuple

from sqlalchemy import TextClause, bindparam, delete, func, or_, select, text
from sqlalchemy.orm import Session

from restante.lifecycle import Gate
from restante.notifications.notify import Ring
from restante.storage.clock import database_now
from restante.storage.mysql.statements import Statement
from restante.storage.tables.notifications import notification
from restante.storage.types import Id, Instant

# MERGED restante/signals/tailer

MISSED_SECONDS = 10.0
"""How long an id that was passed over may still appear: twice the longest lock wait."""
MOST_MISSED = 500
MOST_ROWS = 2_000


class NotificationRow(NamedTuple):
    """A notification that an inbox has changed."""

    notification_id: int
    recipient_id: bytes
    project_id: bytes
    head: int | None


@dataclass(frozen=True, slots=True)
class Wake:
    """A row of `notification`."""

    notification_id: int
    ring: Ring


class Tailer:
    """How far one process has read `notification`. To be used by one thread."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._missed: dict[int, float] = {}
        self._last: int | None = None
        self.skipped = False
        """Whether it has taken a new place, so that rings before it were read by nobody here."""

    def find_place(self, session: Session) -> None:
        """Start at the end of the table; ids missing just before it may still appear."""
        last = session.connection().execute(_LAST).scalar_one() or 0
        if self._last is not None and last >= self._last:
            return
        near = session.connection().execute(
            select(notification.c.notification_id).where(
                notification.c.notification_id > last - MOST_MISSED
            )
        )
        self._last, self.skipped = last, True
        self._missed = self._absent(last - MOST_MISSED, last, set(near.scalars()))

    def read(self, session: Session) -> list[Wake]:
        """The rows that are new, at most 2,000. `note` them once the transaction is over."""
        if self._last is None:
            self.find_place(session)
        self._give_up()
        statement = _NEWER if not self._missed else _NEWER_OR_MISSED
        values = {"last": self._last, **({"missed": list(self._missed)} if self._missed else {})}
        rows = statement.rows(session, values)
        return [Wake(r.notification_id, Ring(r.recipient_id, r.project_id, r.head)) for r in rows]

    def note(self, wakes: list[Wake]) -> list[Ring]:
        """Take note of what was read; returns its rings."""
        last = self._last or 0
        ids = {w.notification_id for w in wakes}
        for notification_id in ids:
            self._missed.pop(notification_id, None)
        highest = max(ids, default=0)
        if highest > last:
            self._missed.update(self._absent(max(last, highest - MOST_MISSED), highest, ids))
            self._last = highest
        while len(self._missed) > MOST_MISSED:  # the oldest: a sweep makes good what they may hold
            del self._missed[next(iter(self._missed))]
        return [w.ring for w in wakes]

    def _absent(self, after: int, to: int, present: set[int]) -> dict[int, float]:
        now = self._clock()
        return {i: now for i in range(max(after, 0) + 1, to) if i not in present}

    def _give_up(self) -> None:
        oldest = self._clock() - MISSED_SECONDS
        for notification_id in [i for i, since in self._missed.items() if since < oldest]:
            del self._missed[notification_id]


_LAST = select(func.max(notification.c.notification_id))
_COLUMNS = select(
    notification.c.notification_id,
    notification.c.recipient_id,
    notification.c.project_id,
    notification.c.head,
)
_IS_NEWER = notification.c.notification_id > bindparam("last")
_NEWER = Statement(
    _COLUMNS.where(_IS_NEWER).order_by(notification.c.notification_id).limit(MOST_ROWS),
    NotificationRow,
)
_NEWER_OR_MISSED = Statement(
    _COLUMNS.where(
        or_(_IS_NEWER, notification.c.notification_id.in_(bindparam("missed", expanding=True)))
    )
    .order_by(notification.c.notification_id)
    .limit(MOST_ROWS),
    NotificationRow,
)


# MERGED restante/signals/pruning
# Rings that every tailer has read are deleted, by id: their age is remembered, not written.

KEPT_SECONDS = 60.0
ROWS = 5_000


class RingPruner:
    """Remembers how far the table went when, and deletes what is a minute old."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._marks: deque[tuple[float, int]] = deque()
        self._old = 0

    def run(self, session: Session) -> int:
        """Delete a batch; returns how many rows went."""
        connection = session.connection()
        lowest, highest = connection.execute(_ENDS).one()
        if highest is None:
            return 0
        now = self._clock()
        if not self._marks or self._marks[-1][1] < highest:
            self._marks.append((now, highest))
        while self._marks and self._marks[0][0] + KEPT_SECONDS <= now:
            self._old = self._marks.popleft()[1]
        until = min(self._old, lowest + ROWS - 1)
        if until < lowest:
            return 0
        return connection.execute(
            delete(notification).where(notification.c.notification_id <= until)
        ).rowcount


_ENDS = select(func.min(notification.c.notification_id), func.max(notification.c.notification_id))


# MERGED restante/signals/sweep
# The sweep: for which of many inboxes and projects something waits, in one statement a hundred.
#
# Each pair costs one entry of the claim's index and one of the timers'.

PAIRS = 100
Pair = tuple[bytes, bytes]
"""A recipient and a project."""


@dataclass(frozen=True, slots=True)
class Waiting:
    """`waits`: something can be claimed, or could once overdue timers have run. `head`: the inbox's."""

    head: int
    waits: bool


def waiting(session: Session, pairs: Collection[Pair]) -> dict[Pair, Waiting]:
    """How it stands in each of many inboxes and projects."""
    found: dict[Pair, Waiting] = {}
    if not pairs:
        return found
    now = database_now(session)
    ordered = sorted(pairs)
    for start in range(0, len(ordered), PAIRS):
        chunk = ordered[start : start + PAIRS]
        chunk += [chunk[-1]] * (_size(len(chunk)) - len(chunk))
        values: dict[str, object] = {"now": now}
        for i, (recipient_id, project_id) in enumerate(chunk):
            values[f"r{i}"], values[f"p{i}"] = recipient_id, project_id
        rows = session.connection().execute(_statement(len(chunk)), values)
        for recipient_id, project_id, head, waits in rows:
            found[bytes(recipient_id), bytes(project_id)] = Waiting(head, bool(waits))
    return found


def _size(count: int) -> int:
    """Statements come in few sizes, so that each is made once."""
    size = 1
    while size < count:
        size *= 10
    return min(size, PAIRS)


@cache
def _statement(count: int) -> TextClause:
    pairs = " UNION ALL ".join(f"SELECT :r{i} AS r, :p{i} AS p" for i in range(count))
    ids = [bindparam(f"{name}{i}", type_=Id) for i in range(count) for name in "rp"]
    return text(_TEXT.replace(":pairs", pairs)).bindparams(
        bindparam("now", type_=Instant),
        bindparam("claimable", Gate.CLAIMABLE.value),
        bindparam("claimed", Gate.CLAIMED.value),
        bindparam("delayed", Gate.DELAYED.value),
        *ids,
    )


_TEXT = """
SELECT w.r, w.p, i.head,
    EXISTS (SELECT 1 FROM restante_agent_inbox a
        WHERE a.recipient_id = w.r AND a.project_id = w.p AND a.state = :claimable)
    OR EXISTS (SELECT 1 FROM restante_agent_inbox a
        WHERE a.recipient_id = w.r AND a.due_at <= :now
        AND a.project_id = w.p AND a.state IN (:claimed, :delayed))
    OR EXISTS (SELECT 1 FROM restante_scheduled_event s
        WHERE s.recipient_id = w.r AND s.due_at <= :now AND s.project_id = w.p) AS waits
FROM (:pairs) w JOIN restante_inbox i ON i.recipient_id = w.r
"""
