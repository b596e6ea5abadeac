"""Match any part of a correlation ID or an ordering key.

No index can find the middle of a value. A scan reads the newest entries of the search index in
steps, and reports how far it got. The first step is small, because every search runs it.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import ColumnElement, LargeBinary, Select, func, literal, select
from sqlalchemy.orm import Session

from restante.inbox.search_index import fold_key
from restante.reporting.event_filter import EventKey, envelope_contains
from restante.storage.tables.inbox import event_content
from restante.storage.tables.search import KEY_BYTES, search_entry

KEY_FIELDS = ("correlation_id", "ordering_key")
FIRST_STEP = 1_000
LATER_STEP = 50_000


def get_step_size(*, is_first: bool) -> int:
    """Return the number of entries that one step of a scan reads."""
    return FIRST_STEP if is_first else LATER_STEP


def entry_contains(field: str, text: str) -> ColumnElement[bool]:
    """Return the condition that a key of a `search_entry` row contains `text`, ignoring case."""
    entry = search_entry.c
    in_envelope = select(envelope_contains(event_content.c.envelope, field, text)).where(
        event_content.c.recipient_id == entry.recipient_id,
        event_content.c.sequence_number == entry.sequence_number,
    )
    # The index has only the start of a long key.
    is_cut = func.length(entry[field]) == KEY_BYTES
    return (func.instr(entry[field], literal(fold_key(text), LargeBinary)) > 0) | (
        is_cut & in_envelope.correlate(search_entry).scalar_subquery()
    )


def entry_starts_with(field: str, text: str) -> ColumnElement[bool]:
    """Return the condition that a key starts with `text`, as a range of the key's index."""
    column, prefix = search_entry.c[field], fold_key(text)
    return (column >= prefix) & (column < prefix + b"\xff")  # UTF-8 never has this byte.


def limit_to_step(
    session: Session, entries: Select[Any], *, is_first: bool
) -> tuple[Select[Any], EventKey | None]:
    """Restrict a query for `search_entry` rows, newest first, to the entries of one step.

    Returns:
        The restricted query, and the step's last entry, or None if no entry follows the step.
    """
    at, event_id = search_entry.c.available_at, search_entry.c.event_id
    edge = entries.with_only_columns(at, event_id).offset(get_step_size(is_first=is_first) - 1)
    rows = session.connection().execute(edge.limit(2)).all()
    if len(rows) < 2:
        return entries, None
    last = EventKey(*rows[0])
    is_newer = (at > last.available_at) | (event_id >= last.event_id)
    return entries.where(at >= last.available_at, is_newer), last
