"""Record that an agent is waiting out an outage, for the console. It does not affect delivery.

A release with `outage` starts or continues one. An ack, a failed attempt or a rejection ends it,
because the agent has then handled an event. The reason is stored once for the inbox and not with
its events, so that nothing about an event can show it to the sender.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import partial

from sqlalchemy import case, delete, insert, select, update

from restante.inbox.transitions import Change
from restante.lifecycle import Trigger
from restante.session import Session
from restante.storage.tables.inbox import inbox, inbox_outage
from restante.storage.transaction import before_commit_last, retry_on_duplicate

MAX_REPORT_GAP = timedelta(minutes=90)
"""An outage is over after this long without a report. A worker tries an event at least hourly."""

_ENDS_OUTAGE = (Trigger.ACK, Trigger.FAIL, Trigger.REJECT)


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
    reasons = {c.row.recipient_id: c.outage for c in changes if c.outage}
    if may_exist or reasons:
        ended = {c.row.recipient_id for c in changes if c.trigger in _ENDS_OUTAGE}
        before_commit_last(session, partial(_write, ended, reasons, now))


def _write(ended: set[bytes], reasons: dict[bytes, str], now: datetime, session: Session) -> None:
    for recipient_id in sorted({*ended, *reasons}):
        if recipient_id in ended:
            session.execute(delete(inbox_outage).filter_by(recipient_id=recipient_id))
        if recipient_id in reasons:
            _save_report(session, recipient_id, reasons[recipient_id], now)


def _save_report(session: Session, recipient_id: bytes, reason: str, now: datetime) -> None:
    outage = inbox_outage.c
    started_at = case((outage.reported_at > now - MAX_REPORT_GAP, outage.started_at), else_=now)
    # MySQL assigns from left to right, so `reported_at` must come after its use.
    values = {"started_at": started_at, "reported_at": now, "reason": reason}
    statement = update(inbox_outage).filter_by(recipient_id=recipient_id)
    if not session.execute(statement.ordered_values(*values.items())).rowcount:
        tenant_id = session.scalar(select(inbox.c.tenant_id).filter_by(recipient_id=recipient_id))
        values |= {"recipient_id": recipient_id, "tenant_id": tenant_id, "started_at": now}
        with retry_on_duplicate():
            session.execute(insert(inbox_outage).values(values))
