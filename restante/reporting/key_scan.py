"""Match any part of a correlation ID or an ordering key.

No index can find the middle of a value. A scan reads the newest entries of the search index in
steps, and reports how far it got. The first step is small, because every search runs it.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import ColumnElement, LargeBinary, Select, Subquery, func, literal, select

from restante.inbox.search_index import fold_key
from restante.reporting.event_filter import EventKey, envelope_contains
from restante.session import Session
from restante.storage.tables.inbox import event_content
from restante.storage.tables.search import KEY_BYTES, search_entry

KEY_FIELDS = ("correlation_id", "ordering_key")
FIRST_STEP = 1_000
LATER_STEP = 50_000


def get_step_size(*, is_first: bool) -> int:
    """Return the number of entries that one step of a scan reads."""
    return FIRST_STEP if is_first else LATER_STEP


def entry_contains(step: Subquery, field: str, text: str) -> ColumnElement[bool]:
    """Return the condition that a key of an entry in `step` contains `text`, ignoring case."""
    entry = step.c
    in_envelope = select(envelope_contains(event_content.c.envelope, field, text)).where(
        event_content.c.recipient_id == entry.recipient_id,
        event_content.c.sequence_number == entry.sequence_number,
    )
    # The index has only the start of a long key.
    is_cut = func.length(entry[field]) == KEY_BYTES
    return (func.instr(entry[field], literal(fold_key(text), LargeBinary)) > 0) | (
        is_cut & in_envelope.correlate(step).scalar_subquery()
    )


def entry_starts_with(field: str, text: str) -> ColumnElement[bool]:
    """Return the condition that a key starts with `text`, as a range of the key's index."""
    column, prefix = search_entry.c[field], fold_key(text)
    return (column >= prefix) & (column < prefix + b"\xff")  # UTF-8 never has this byte.


def limit_to_step(
    session: Session, entries: Select[Any], *, is_first: bool
) -> tuple[Subquery, EventKey | None]:
    """Restrict a query for `search_entry` rows, newest first, to the entries of one step.

    Returns:
        The step's rows, and the step's last entry, or None if no entry follows the step.
    """
    entry, size = search_entry.c, get_step_size(is_first=is_first)
    edge = entries.with_only_columns(entry.available_at, entry.event_id).offset(size - 1).limit(2)
    rows = session.execute(edge).all()
    step = entries.with_only_columns(search_entry).limit(size).subquery("step")
    return step, EventKey(*rows[0]) if len(rows) == 2 else None
