"""Record that an agent is waiting out an outage, for the console. It does not affect delivery.

A release with `outage` starts or continues one. As in the workers, only real work ends it: an ack
or a question. An event that keeps reporting an outage while others succeed is recorded as stuck.

The reason is stored once for the inbox and not with its events, so that nothing about an event can
show it to the sender.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import partial

from sqlalchemy import delete, insert, select, update
from sqlalchemy.orm import Session

from restante.inbox.events.timeline import TimelineKind
from restante.inbox.state.transitions import Change
from restante.lifecycle import Trigger
from restante.models.inbox import EventHistory, Inbox, InboxOutage
from restante.storage.loading import change_rows
from restante.storage.transaction import before_commit_last, retry_on_duplicate

MAX_REPORT_GAP = timedelta(minutes=90)
"""An outage is over after this long without a report. A worker tries an event at least hourly."""
LONG_OUTAGE = timedelta(minutes=15)
"""An outage needs attention after this long."""

_SKIPPED_RESULT = re.compile(rb'\{\s*"skipped"\s*:\s*true\s*\}')


def track_outages(
    session: Session, changes: Sequence[Change], now: datetime, *, may_exist: bool
) -> None:
    """Start, continue or end the outages of the inboxes in which events were settled.

    Args:
        session: The open transaction. The rows are written last, after all other locks are taken.
        changes: The settlements that have passed the fence.
        now: The database's time.
        may_exist: False if none of these inboxes has an outage. An ack then costs no statement.
    """
    reports = {c.row.recipient_id: c for c in changes if c.outage}
    if may_exist or reports:
        ended = {c.row.recipient_id for c in changes if _is_success(c)}
        before_commit_last(session, partial(_write, ended, reports, now))


def _is_success(change: Change) -> bool:
    has_worked = change.trigger in (Trigger.ACK, Trigger.ASK)
    return has_worked and not _SKIPPED_RESULT.fullmatch(change.result or b"")


def _write(
    ended: set[bytes], reports: dict[bytes, Change], now: datetime, session: Session
) -> None:
    for recipient_id in sorted({*ended, *reports}):
        if recipient_id in ended:
            _end_outage(session, recipient_id, now)
        if recipient_id in reports:
            _save_report(session, reports[recipient_id], now)


def _end_outage(session: Session, recipient_id: bytes, now: datetime) -> None:
    """Delete the inbox's row, unless it is still needed to name a stuck event."""
    outage = InboxOutage
    is_own = outage.recipient_id == recipient_id
    is_obsolete = outage.stuck_event_id.is_(None) | (outage.reported_at <= now - MAX_REPORT_GAP)
    if not change_rows(session, delete(InboxOutage).where(is_own, is_obsolete)):
        session.execute(update(InboxOutage).where(is_own).values(started_at=None))


def _save_report(session: Session, report: Change, now: datetime) -> None:
    recipient_id, event_id = report.row.recipient_id, report.row.event_id
    is_own = InboxOutage.recipient_id == recipient_id
    saved = session.execute(select(InboxOutage.__table__).where(is_own).with_for_update()).first()
    values: dict[str, object] = {"reported_at": now, "reason": report.outage}
    if saved and saved.started_at:
        values["started_at"] = saved.started_at if now - saved.reported_at < MAX_REPORT_GAP else now
    elif _has_reported_by(session, event_id, now - LONG_OUTAGE):
        values["stuck_event_id"] = event_id
    else:
        values["started_at"] = now
    if saved:
        session.execute(update(InboxOutage).where(is_own).values(values))
    else:
        tenant_id = session.scalar(select(Inbox.tenant_id).filter_by(recipient_id=recipient_id))
        values |= {"recipient_id": recipient_id, "tenant_id": tenant_id}
        with retry_on_duplicate():
            session.execute(insert(InboxOutage).values(values))


def _has_reported_by(session: Session, event_id: bytes, time: datetime) -> bool:
    times = select(EventHistory.at).filter_by(event_id=event_id, kind=TimelineKind.OUTAGE)
    return any(at <= time for at in session.scalars(times).all())
