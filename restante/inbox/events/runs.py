"""Keep what an agent reports about its runs of an event. The sender never sees it."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple

import orjson
from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.inbox.events.rows import select_by_event_id
from restante.instrumentation import EngineMetric, MetricSource, record_metric
from restante.models.inbox import EventRun, InboxEvent
from restante.models.stats import USAGE_COLUMNS
from restante.storage.statements import BulkInsert

RunReport = Mapping[str, Any]
"""The `run` object of a settlement. The HTTP API defines its fields."""

_TOTALS = ("turns", *USAGE_COLUMNS)


class ClaimReport(NamedTuple):
    """A report, and the claim that it describes."""

    event_id: bytes
    claim_generation: int
    report: RunReport


def save_runs(
    session: Session, runs: Sequence[ClaimReport], now: datetime, *, running: Collection[bytes]
) -> None:
    """Update the reports of locked events that are still claimed.

    Each run reports its own running totals, which are added to those of earlier runs. A field
    that a report leaves out keeps its value, except for `step` and `skipped`.

    The requests of a run can overtake each other, so the totals of the `running` events never fall.
    The history and the metrics get the change of each total, so a repeated report adds nothing.
    """
    key, reporter = (
        EventRun.event_id,
        EventRun.claim_ref.label("reporter"),
    )
    query = (
        select_by_event_id(
            InboxEvent.event_id,
            InboxEvent.recipient_id,
            InboxEvent.project_id,
            InboxEvent.claim_ref,
        )
        .add_columns(
            EventRun.report,
            EventRun.earlier,
            EventRun.claim_generation,
            reporter,
        )
        .outerjoin(EventRun, key == InboxEvent.event_id)
        .where(InboxEvent.event_id.in_([run.event_id for run in runs]))
    )
    stored = {row.event_id: row for row in session.execute(query)}
    saved = []
    for event_id, generation, report in runs:
        row, since = stored[event_id], report.get("since_generation") or generation
        is_same_run = row.reporter == row.claim_ref or (row.claim_generation or 0) >= since
        old = orjson.loads(row.report or "{}")
        base = orjson.loads(row.earlier or "{}") if is_same_run else old
        earlier = {name: base.get(name, 0) for name in _TOTALS}
        kept = {name: old[name] for name in old.keys() - {"step", "skipped"}}
        totals = {name: earlier[name] + report[name] for name in _TOTALS if name in report}
        if event_id in running:
            totals = {name: max(total, old.get(name, 0)) for name, total in totals.items()}
        source = MetricSource(row.recipient_id, row.project_id, now)
        for name in USAGE_COLUMNS:
            if name in totals and (change := totals[name] - old.get(name, 0)):
                record_metric(session, EngineMetric(name), count=change, source=source)
        merged = orjson.dumps({**kept, **report, **totals}).decode()
        earlier_text = orjson.dumps(earlier).decode()
        saved.append((event_id, row.claim_ref, generation, merged, earlier_text))
    _SAVE.defer(session, saved)


def load_runs(session: Session, event_ids: Sequence[bytes]) -> list[ClaimReport]:
    """Return the reports of these events, with the totals of all attempts."""
    found = session.execute(_RUNS, {"events": event_ids})
    return [
        ClaimReport(row.event_id, row.claim_generation, orjson.loads(row.report)) for row in found
    ]


_RUNS = select(EventRun.__table__).where(EventRun.event_id.in_(bindparam("events", expanding=True)))
_SAVE = BulkInsert(
    EventRun,
    "event_id",
    "claim_ref",
    "claim_generation",
    "report",
    "earlier",
    replace=True,
)
