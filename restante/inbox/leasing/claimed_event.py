"""Serialise a claimed event, as claims, their retries and the list of live claims return it.

A new field also belongs in `ClaimedEvent` and its example in `blueprints.api_common.schemas`, and in
the Python SDK's `ClaimedEvent`. `python -m tests.sdk.js.wire_types` updates the TypeScript types.
"""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

from restante.inbox.events.envelope import build_event_fields, serialize_event
from restante.inbox.events.json_text import embed_json
from restante.inbox.events.lookup import RowWithPayload
from restante.inbox.events.steps import format_results
from restante.inbox.state.saved_questions import parse_answer
from restante.lifecycle import EventRow, State
from restante.models.inbox import EventContent
from restante.models.types import not_null
from restante.storage.clock import format_timestamp

SAVED_COLUMNS = (
    EventContent.progress,
    EventContent.question,
    EventContent.answer,
    EventContent.step_results,
)
"""The content that earlier claims have left for the next."""


class ClaimedContent(NamedTuple):
    """The content that a claim returns for an event."""

    recipient_id: bytes
    sequence_number: int
    envelope: bytes
    payload: bytes | None
    progress: bytes | None
    question: bytes | None
    answer: bytes | None
    step_results: bytes | None


def serialize_claimed_event(
    row: EventRow,
    content: ClaimedContent | RowWithPayload,
    *,
    generation: int,
    attempts: int,
    lease_end: datetime,
    now: datetime,
) -> bytes:
    """Return an event as JSON, with its lease, progress and steps, and the answer to its question.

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
    if content.step_results:
        fields["steps"] = embed_json(format_results(content.step_results))
    if content.answer:
        fields["answer"] = parse_answer(content.answer) | {
            "question": embed_json(content.question),
            "redriven": not row.asks,  # Only a redrive resets the count.
        }
    return serialize_event(fields, content.payload)


def serialize_held_event(row: RowWithPayload, now: datetime) -> bytes:
    """Return the JSON of an event that was read during its lease."""
    return serialize_claimed_event(
        row,
        row,
        generation=row.claim_generation,
        attempts=row.attempts,
        lease_end=not_null(row.claim_expires_at),
        now=now,
    )
