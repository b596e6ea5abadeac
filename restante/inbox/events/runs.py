"""Keep what an agent reports about its runs of an event. The sender never sees it."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.inbox.events.rows import select_by_event_id
from restante.models.inbox import EventRun, InboxEvent
from restante.storage.statements import BulkInsert

RunReport = Mapping[str, Any]
"""The `run` object of a settlement. The HTTP API defines its fields."""

_TOTALS = ("turns", "input_tokens", "output_tokens", "cost_usd")


class ClaimReport(NamedTuple):
    """A report, and the claim that it describes."""

    event_id: bytes
    claim_generation: int
    report: RunReport


def save_runs(session: Session, runs: Sequence[ClaimReport], *, running: Collection[bytes]) -> None:
    """Update the reports of locked events that are still claimed.

    Each run reports its own running totals, which are added to those of earlier runs. A field
    that a report leaves out keeps its value, except for `step` and `skipped`.

    The requests of a run can overtake each other, so the totals of the `running` events never fall.
    """
    key, reporter = (
        EventRun.event_id,
        EventRun.claim_ref.label("reporter"),
    )
    query = (
        select_by_event_id(InboxEvent.event_id, InboxEvent.recipient_id, InboxEvent.claim_ref)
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
        merged = orjson.dumps({**kept, **report, **totals}).decode()
        earlier_text = orjson.dumps(earlier).decode()
        saved.append((event_id, row.recipient_id, row.claim_ref, generation, merged, earlier_text))
    _SAVE.defer(session, saved)


def load_runs(session: Session, event_ids: Sequence[bytes]) -> list[ClaimReport]:
    """Return the reports of these events, with the totals of all attempts."""
    found = session.execute(select(EventRun.__table__).where(EventRun.event_id.in_(event_ids)))
    return [
        ClaimReport(row.event_id, row.claim_generation, orjson.loads(row.report)) for row in found
    ]


def list_costs(session: Session, agent_id: bytes, limit: int = 500) -> list[float]:
    """Return the costs, in US dollars, that the reports of an agent's newest events state."""
    query = select(EventRun.report).filter_by(recipient_id=agent_id)
    reports = session.scalars(query.order_by(EventRun.event_id.desc()).limit(limit))
    return [report["cost_usd"] for report in map(orjson.loads, reports) if "cost_usd" in report]


_SAVE = BulkInsert(
    EventRun,
    "event_id",
    "recipient_id",
    "claim_ref",
    "claim_generation",
    "report",
    "earlier",
    replace=True,
)
