"""Serialise a claimed event, as claims, their retries and the list of live claims return it.

A new field also belongs in `ClaimedEvent` and its example in `blueprints.api_common.schemas`, and in
the Python SDK's `ClaimedEvent`. `python -m tests.sdk.js.wire_types` updates the TypeScript types.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from sqlalchemy.orm import Session

from restante.context import PROGRESS_BYTES
from restante.inbox.events import steps
from restante.inbox.events.envelope import build_event_fields, serialize_event
from restante.inbox.events.json_text import embed_json
from restante.inbox.events.lookup import RowWithPayload
from restante.inbox.state import saved_questions
from restante.lifecycle import EventRow, State
from restante.models.types import not_null
from restante.storage.clock import format_timestamp


class ClaimedContent(NamedTuple):
    """The content that a claim returns for an event, apart from its steps and answers."""

    recipient_id: bytes
    sequence_number: int
    envelope: bytes
    payload: bytes | None
    progress: bytes | None


def estimate_size(row: EventRow) -> int:
    """Return the most bytes that an event's content adds to a response."""
    progress_bytes = 0 if row.first_claimed_at is None else PROGRESS_BYTES
    return row.payload_bytes + progress_bytes + steps.estimate_size(row)


def load_saved(session: Session, rows: Sequence[EventRow]) -> dict[bytes, list[steps.StepRow]]:
    """Return the steps and questions of events by id. If none has any, this sends no statement."""
    return steps.load_rows(session, [row.event_id for row in rows if steps.has_rows(row)])


def serialize_claimed_event(
    row: EventRow,
    content: ClaimedContent | RowWithPayload,
    saved: Sequence[steps.StepRow],
    *,
    generation: int,
    attempts: int,
    lease_end: datetime,
    now: datetime,
) -> bytes:
    """Return an event as JSON, with its lease, its progress, and its `saved` steps and answers.

    A new claim has read `row` before it wrote the lease. Values that a claim changes must therefore
    come from the arguments, and not from the row.
    """
    fields = build_event_fields(row, content.envelope, State.CLAIMED)
    fields |= {
        "attempts": attempts,
        "claim_generation": generation,
        "fence": None if row.fence_base is None else row.fence_base + generation,
        "claim_expires_at": format_timestamp(lease_end),
        "lease_remaining_ms": max(0, int((lease_end - now).total_seconds() * 1000)),
        "progress": embed_json(content.progress),
    }
    if row.ordering_gap:
        fields["ordering_gap"] = row.ordering_gap
    if saved:
        earlier_work = {
            "saved_generation": steps.find_saved_generation(saved),
            "steps": embed_json(steps.format_results(saved)),
            "answers": saved_questions.describe_named(row, saved) or None,
            "answer": saved_questions.describe_latest(row, saved),
        }
        fields |= {name: value for name, value in earlier_work.items() if value is not None}
    return serialize_event(fields, content.payload)


def serialize_held_events(
    session: Session, rows: Sequence[RowWithPayload], now: datetime
) -> list[bytes]:
    """Return the JSON of events that were read during their leases."""
    saved = load_saved(session, rows)
    return [
        serialize_claimed_event(
            row,
            row,
            saved.get(row.event_id, ()),
            generation=row.claim_generation,
            attempts=row.attempts,
            lease_end=not_null(row.claim_expires_at),
            now=now,
        )
        for row in rows
    ]
