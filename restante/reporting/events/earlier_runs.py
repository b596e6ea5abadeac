"""Find the events whose work a copy repeats, such as after Send again or Amend and redrive."""

from __future__ import annotations

from collections.abc import Collection

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.inbox.events import lookup
from restante.inbox.state import reports
from restante.models.inbox import EventCopy

_MAX_RUNS = 20


def list_earlier_runs(session: Session, event_id: bytes) -> list[bytes]:
    """Return the ids of a copy's originals and of their other copies, nearest first.

    The list is empty if the event is not a copy. It can have events that were pruned.
    """
    original_id = session.scalar(select(EventCopy.original_id).filter_by(event_id=event_id))
    if original_id is None or _keep_reports(session, [event_id]):
        return []
    runs, added = [original_id], [original_id]
    while added and len(runs) < _MAX_RUNS:
        originals = select(EventCopy.original_id).where(EventCopy.event_id.in_(added))
        copies = select(EventCopy.event_id).where(EventCopy.original_id.in_(added))
        latest = copies.order_by(EventCopy.event_id.desc()).limit(2 * _MAX_RUNS)
        linked = {*session.scalars(originals), *session.scalars(latest)} - {event_id, *runs}
        added = sorted(linked - _keep_reports(session, linked), reverse=True)
        runs += added
    return runs[:_MAX_RUNS]


def _keep_reports(session: Session, ids: Collection[bytes]) -> set[bytes]:
    """Return the delivery reports, which are linked like copies but are another agent's work."""
    return {
        row.event_id
        for row in (lookup.iter_envelopes(session, sorted(ids)) if ids else ())
        if orjson.loads(row.envelope)["type"] == reports.EVENT_TYPE
    }
