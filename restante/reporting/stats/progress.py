"""Track when each agent last handled an event, and how long the events that it missed have waited.

An event is missed if it expires or is superseded while it waits for its agent. A schedule or a feed
keeps replacing its events, so none of them gets old even if the agent is dead. The wait of the work
therefore includes that of the missed events, until the agent handles one.

`counters` collects these times in memory, so they add no statement to an operation.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.dismissals import renew_dismissal
from restante.instrumentation import EngineMetric
from restante.models.stats import InboxProgress
from restante.models.types import not_null
from restante.reporting.stats.slots import upsert
from restante.storage.clock import LONG_AGO, database_now

MAX_GAP = timedelta(days=1)
"""A missed event starts a new wait if no other was missed for this long before it arrived."""


class Progress(NamedTuple):
    """The progress of one inbox. Each time is None if no such thing has happened.

    Attributes:
        handled_at: When the agent last completed an event, or asked a question about one.
        missed_since: When the events that it has missed since then began to wait.
        missed_at: When it missed the last of them.
        expired_at: When an event last expired.
    """

    handled_at: datetime | None = None
    missed_since: datetime | None = None
    missed_at: datetime | None = None
    expired_at: datetime | None = None

    def merge(self, other: Progress) -> Progress:
        """Combine two records, which different processes may have made in any order."""
        handled_at = _latest(self.handled_at, other.handled_at)
        expired_at = _latest(self.expired_at, other.expired_at)
        waits = sorted(
            (each.missed_at, max(not_null(each.missed_since), handled_at or LONG_AGO))
            for each in (self, other)
            if each.missed_at and each.missed_at > (handled_at or LONG_AGO)
        )
        if not waits:
            return Progress(handled_at, None, None, expired_at)
        (earlier_at, earlier_since), (missed_at, since) = waits[0], waits[-1]
        if since - earlier_at < MAX_GAP:
            since = min(since, earlier_since)
        return Progress(handled_at, since, missed_at, expired_at)


NO_PROGRESS = Progress()


def read_progress(metric: EngineMetric, at: datetime, durations: Sequence[float]) -> Progress:
    """Return what one measurement says about the progress of its inbox."""
    if metric in (EngineMetric.END_TO_END_SECONDS, EngineMetric.ASKED):
        return Progress(handled_at=at)
    if metric is EngineMetric.MISSED_SECONDS:
        return Progress(missed_since=at - timedelta(seconds=max(durations)), missed_at=at)
    return Progress(expired_at=at) if metric is EngineMetric.EXPIRED else NO_PROGRESS


def save_progress(
    session: Session, news: Mapping[bytes, Progress], tenant_ids: Mapping[bytes, bytes]
) -> None:
    """Merge what a process has seen into the stored rows. Both mappings are by inbox id."""
    if not news:
        return
    stored = {row.recipient_id: row for row in session.execute(_LOCK, {"ids": sorted(news)})}
    rows = [
        {"recipient_id": id_, "tenant_id": tenant_ids[id_], **_merge_row(stored.get(id_), progress)}
        for id_, progress in news.items()
    ]
    upsert(session, InboxProgress.__table__, rows, replaced=(*Progress._fields, "dismissed_at"))


def dismiss_expiries(session: Session, tenant_id: bytes, agent_ids: Collection[bytes]) -> None:
    """Hide the alert about the expired events of some of a tenant's inboxes."""
    values = {"tenant_id": tenant_id, "dismissed_at": database_now(session)}
    rows = [values | {"recipient_id": agent_id} for agent_id in agent_ids]
    upsert(session, InboxProgress.__table__, rows, replaced=["dismissed_at"])


def _merge_row(row: Any, news: Progress) -> dict[str, Any]:
    before = Progress(*(getattr(row, name) for name in Progress._fields)) if row else NO_PROGRESS
    after, dismissed_at = before.merge(news), row.dismissed_at if row else None
    if news.expired_at:
        dismissed_at = renew_dismissal(
            dismissed_at,
            news.expired_at,
            previous_at=before.expired_at,
            succeeded_at=after.handled_at,
        )
    return after._asdict() | {"dismissed_at": dismissed_at}


def _latest(first: datetime | None, second: datetime | None) -> datetime | None:
    return max(first, second) if first and second else first or second


_LOCK = (
    select(InboxProgress.__table__)
    .with_hint(InboxProgress.__table__, "FORCE INDEX (PRIMARY)", "mysql")
    .where(InboxProgress.recipient_id.in_(bindparam("ids", expanding=True)))
    .order_by(InboxProgress.recipient_id)
    .with_for_update()
)
