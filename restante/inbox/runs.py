"""Keep what an agent reports about its latest run of an event. The sender never sees it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import orjson
from sqlalchemy import bindparam, insert, select, update

from restante.session import Session
from restante.storage.tables.inbox import event_run

RunReport = Mapping[str, Any]
"""The `run` object of a settlement. The HTTP API defines its fields."""


class EventRun(NamedTuple):
    """A report, and the claim that it describes."""

    event_id: bytes
    claim_generation: int
    report: RunReport


def save_runs(session: Session, runs: Sequence[EventRun]) -> None:
    """Replace the reports of locked events."""
    key = event_run.c.event_id
    known = set(session.scalars(select(key).where(key.in_([run.event_id for run in runs]))))
    inserted, updated = [], []
    for event_id, generation, report in runs:
        values = {"claim_generation": generation, "report": orjson.dumps(report).decode()}
        if event_id in known:
            updated.append(values | {"event": event_id})
        else:
            inserted.append(values | {"event_id": event_id})
    if inserted:
        session.execute(insert(event_run), inserted)
    if updated:
        session.execute(update(event_run).where(key == bindparam("event")), updated)


def load_run(session: Session, event_id: bytes) -> EventRun | None:
    """Return an event's latest report, if it has one."""
    row = session.execute(select(event_run).filter_by(event_id=event_id)).first()
    return EventRun(event_id, row.claim_generation, orjson.loads(row.report)) if row else None
