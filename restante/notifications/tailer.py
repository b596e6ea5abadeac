"""Poll the notification table, prune it, and sweep inboxes for missed notifications.

The tailer reads the notifications that other processes have committed, with the same queries for any
number of streams. Auto-increment ids are assigned before the commit, so a lower id can appear
after a higher one. The tailer therefore continues from the highest id that it has seen, and keeps
querying each gap until its transaction has ended. An application's can last for any time.

The sweep (`sweep_inboxes`) checks the inboxes themselves, in case a notification was lost.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import cache

from sqlalchemy import ColumnElement, TextClause, bindparam, delete, func, select, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from restante.lifecycle import State
from restante.models.notifications import Notification
from restante.models.types import Id, Instant
from restante.notifications.notify import InboxSignal, notify
from restante.storage.clock import database_now
from restante.storage.delivery_session import get_connection
from restante.storage.failures import Refusal, classify
from restante.storage.loading import change_rows
from restante.storage.mysql import oceanbase
from restante.storage.statements import CompiledStatement

GAP_TIMEOUT_SECONDS = 10.0
"""How long a gap in the ids is queried before the tailer checks whether it can still be filled."""
MAX_GAPS = 500
MAX_ROWS = 2_000


class Tailer:
    """One process's read position in the notification table. It is not thread-safe."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._gaps: dict[int, float] = {}
        self._last_id: int | None = None
        self.is_stale = False
        """Set this to make the next read skip to the end of the table."""
        self.skipped = False
        """Whether the position was reset, so that earlier notifications may have been missed."""

    def read(self, session: Session) -> dict[int, InboxSignal]:
        """Return up to 2,000 new rows by id. The position stays until they are passed to `advance`.

        The first call starts at the end of the table. So does a call that finds the end before the
        position, as after a restore.
        """
        # On an idle server, this is the only statement. It costs a third less than a range query.
        highest = load_last_id(session)
        if self._last_id is None or highest < self._last_id:
            self._gaps.clear()
            self._skip_to(session, highest, after=0)
        elif self.is_stale and highest > self._last_id:
            self._skip_to(session, highest, after=self._last_id)
        self.is_stale = False
        self._expire_gaps(session)
        if highest == self._last_id and not self._gaps:
            return {}
        statement = _NEWER_OR_IN_GAPS if self._gaps else _NEWER
        rows = session.execute(statement, {"last": self._last_id, "missed": list(self._gaps)})
        return {row[0]: InboxSignal(*row[1:]) for row in rows}

    def advance(self, rows: dict[int, InboxSignal]) -> list[InboxSignal]:
        """Move the position past the rows that `read` returned, and return their notifications."""
        last = self._last_id or 0
        ids = set(rows)
        for notification_id in ids:
            self._gaps.pop(notification_id, None)
        highest = max(ids, default=0)
        if highest > last:
            self._gaps.update(self._find_gaps(max(last, highest - MAX_GAPS), highest, ids))
            self._last_id = highest
        while len(self._gaps) > MAX_GAPS:  # Drop the oldest. The sweep covers them.
            del self._gaps[next(iter(self._gaps))]
        return list(rows.values())

    def _skip_to(self, session: Session, last: int, after: int) -> None:
        """Move to an id. Missing ids just before it become gaps, because they may still commit."""
        after = max(after, last - MAX_GAPS)
        recent = session.execute(
            select(Notification.notification_id).where(Notification.notification_id > after)
        )
        self._last_id, self.skipped = last, True
        self._gaps |= self._find_gaps(after, last, set(recent.scalars()))

    def _find_gaps(self, after: int, before: int, present: set[int]) -> dict[int, float]:
        now = self._clock()
        return {i: now for i in range(max(after, 0) + 1, before) if i not in present}

    def _expire_gaps(self, session: Session) -> None:
        now = self._clock()
        old = [i for i, since in self._gaps.items() if since < now - GAP_TIMEOUT_SECONDS]
        if old and _count_rows(session, Notification.notification_id.in_(old), gaps=old) != 0:
            self._gaps |= dict.fromkeys(old, now)
            return
        for notification_id in old:
            del self._gaps[notification_id]


def _count_rows(
    session: Session, condition: ColumnElement[bool], *, gaps: Collection[int] = ()
) -> int | None:
    """Count the matching rows. Return None if one is locked, which is how an uncommitted row shows.

    On OceanBase, an uncommitted row shows only if its id is in `gaps`. It blocks no DELETE there.
    """
    query = select(func.count()).select_from(Notification).where(condition)
    try:
        if oceanbase.is_oceanbase(get_connection(session).dialect):
            keys = [{"notification_id": notification_id} for notification_id in gaps]
            oceanbase.check_no_pending_insert(session, Notification, keys)
            return session.scalar(query)
        return session.scalar(query.with_for_update(read=True, nowait=True))
    except DBAPIError as error:
        if classify(error) is not Refusal.CONFLICT:
            raise
        return None


def load_last_id(session: Session) -> int:
    """Return the id of the newest notification, or 0 if there is none."""
    return _MAX_ID.rows(session, {})[0][0] or 0


_MAX_ID = CompiledStatement(select(func.max(Notification.notification_id)))
_ROWS = (
    select(
        Notification.notification_id,
        Notification.recipient_id,
        Notification.project_id,
        Notification.head,
    )
    .order_by(Notification.notification_id)
    .limit(MAX_ROWS)
)
_IS_NEWER = Notification.notification_id > bindparam("last")
_IS_IN_GAP = Notification.notification_id.in_(bindparam("missed", expanding=True))
_NEWER = _ROWS.where(_IS_NEWER)
_NEWER_OR_IN_GAPS = _ROWS.where(_IS_NEWER | _IS_IN_GAP)


RETENTION_SECONDS = 60.0
PRUNE_BATCH_SIZE = 5_000


class NotificationPruner:
    """A pruner that deletes notifications after a minute, when every tailer has read them.

    Rows have no timestamp. Instead, the pruner remembers the highest id at each run and deletes by
    id. It keeps the newest row, because a tailer would take an empty table for a restored one.
    """

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._checkpoints: deque[tuple[float, int]] = deque()
        self._expired_id = 0

    def run(self, session: Session) -> int:
        """Delete one batch and return the number of rows deleted."""
        lowest, highest = session.execute(_ID_RANGE).one()
        if highest is None:
            return 0
        now = self._clock()
        if not self._checkpoints or self._checkpoints[-1][1] < highest:
            self._checkpoints.append((now, highest))
        while self._checkpoints and self._checkpoints[0][0] + RETENTION_SECONDS <= now:
            self._expired_id = self._checkpoints.popleft()[1]
        until = min(self._expired_id, lowest + PRUNE_BATCH_SIZE - 1, highest - 1)
        is_old = Notification.notification_id <= until
        # The DELETE would wait for an uncommitted row, and then take it before any tailer.
        if until < lowest or not _count_rows(session, is_old):
            return 0
        return change_rows(session, delete(Notification).where(is_old))


_ID_RANGE = select(
    func.min(Notification.notification_id),
    func.max(Notification.notification_id),
)


SWEEP_BATCH_SIZE = 100
InboxProject = tuple[bytes, bytes]
"""A recipient id and a project id."""


@dataclass(frozen=True, slots=True)
class SweepResult:
    """The sweep's result for one inbox and project.

    Attributes:
        head: The inbox's highest sequence number.
        has_work: Whether an event is claimable, or will be once overdue timers have run. It is
            false while the agent is throttled.
    """

    head: int
    has_work: bool


def sweep_inboxes(
    session: Session, pairs: Collection[InboxProject]
) -> dict[InboxProject, SweepResult]:
    """Check which inboxes and projects have claimable events, with one query per 100 pairs.

    Each pair reads one queue entry, and the leases and timers that are due.
    """
    found: dict[InboxProject, SweepResult] = {}
    if not pairs:
        return found
    now = database_now(session)
    ordered = sorted(pairs)
    for start in range(0, len(ordered), SWEEP_BATCH_SIZE):
        chunk = ordered[start : start + SWEEP_BATCH_SIZE]
        chunk += [chunk[-1]] * (_padded_size(len(chunk)) - len(chunk))
        values: dict[str, object] = {"now": now}
        for i, (recipient_id, project_id) in enumerate(chunk):
            values[f"r{i}"], values[f"p{i}"] = recipient_id, project_id
        rows = session.execute(_build_sweep_query(len(chunk)), values)
        for recipient_id, project_id, head, waits in rows:
            found[bytes(recipient_id), bytes(project_id)] = SweepResult(head, bool(waits))
    return found


def notify_if_claimable(session: Session, pairs: Collection[InboxProject]) -> None:
    """Notify the subscribers of those inboxes and projects that have claimable events."""
    for (recipient_id, project_id), result in sweep_inboxes(session, pairs).items():
        if result.has_work:
            notify(session, recipient_id, project_id, head=result.head)


def _padded_size(count: int) -> int:
    """Round a count up to 1, 10 or 100, so that only three statements need to be compiled."""
    size = 1
    while size < count:
        size *= 10
    return min(size, SWEEP_BATCH_SIZE)


@cache
def _build_sweep_query(count: int) -> TextClause:
    pairs = " UNION ALL ".join(f"SELECT :r{i} AS r, :p{i} AS p" for i in range(count))
    ids = [bindparam(f"{name}{i}", type_=Id) for i in range(count) for name in "rp"]
    return text(_SWEEP_SQL.replace(":pairs", pairs)).bindparams(
        bindparam("now", type_=Instant),
        bindparam("claimable", State.CLAIMABLE.value),
        bindparam("delayed", State.DELAYED.value),
        *ids,
    )


_SWEEP_SQL = """
SELECT w.r, w.p, i.head,
    (EXISTS (SELECT 1 FROM restante_queue_entry q
        WHERE q.recipient_id = w.r AND q.project_id = w.p AND q.state = :claimable)
    OR EXISTS (SELECT 1 FROM restante_lease_entry l
        WHERE l.recipient_id = w.r AND l.due_at <= :now AND l.project_id = w.p)
    OR EXISTS (SELECT 1 FROM restante_timer_entry t
        WHERE t.recipient_id = w.r AND t.due_at <= :now AND EXISTS (
            SELECT 1 FROM restante_agent_inbox a
            WHERE a.recipient_id = t.recipient_id AND a.sequence_number = t.sequence_number
            AND a.project_id = w.p AND a.state = :delayed))
    OR EXISTS (SELECT 1 FROM restante_scheduled_event s
        WHERE s.recipient_id = w.r AND s.due_at <= :now AND s.project_id = w.p))
    AND NOT EXISTS (SELECT 1 FROM restante_principal g
        WHERE g.principal_id = w.r AND g.claims_in_hour >= g.max_claims_per_hour
        AND g.claim_hour_ends_at > :now) AS waits
FROM (:pairs) w JOIN restante_inbox i ON i.recipient_id = w.r
"""
