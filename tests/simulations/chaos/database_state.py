"""Read the final database state for the checker."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import orjson
from sqlalchemy import Connection, select

from restante.ids import Prefix, encode_id
from restante.lifecycle import STATUS_BY_STATE, State
from restante.models.inbox import (
    ArchivedEvent,
    EventContent,
    Inbox,
    InboxEvent,
    OrderingKey,
    ScheduledEvent,
)
from tests.support.databases.entries import find_wrong_entries


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """A live, scheduled or archived event. `name` is its unique correlation_id."""

    event_id: str
    recipient_id: str
    name: str
    status: str
    sequence: int | None = None
    generation: int = 0
    attempts: int = 0
    max_attempts: int = 5
    key: str | None = None
    ordering_sequence: int | None = None
    redriven: bool = False
    report_of: str | None = None
    """For a delivery report, the id of the event that it reports on."""


@dataclass(frozen=True, slots=True)
class DatabaseState:
    """All events, and by recipient the head of its inbox."""

    rows: list[Row]
    heads: Mapping[str, int]
    key_heads: frozenset[tuple[str, int]] = frozenset()
    """The recipient and sequence number of each event that an ordering key names as its head."""
    wrong_entries: tuple[str, ...] = ()
    """The queue, lease and timer entries that differ from the event rows."""


def read_database_state(connection: Connection) -> DatabaseState:
    """Read the state of a database after all writers have stopped."""
    live = select(InboxEvent.__table__, EventContent.envelope).join(
        EventContent,
        (InboxEvent.recipient_id == EventContent.recipient_id)
        & (InboxEvent.sequence_number == EventContent.sequence_number),
        isouter=True,
    )
    found = [
        row
        for query in (live, select(ScheduledEvent.__table__), select(ArchivedEvent.__table__))
        for row in connection.execute(query)
    ]
    heads = {
        encode_id(Prefix.AGENT, row.recipient_id): row.head
        for row in connection.execute(select(Inbox.recipient_id, Inbox.head))
    }
    key_heads = frozenset(
        (encode_id(Prefix.AGENT, row.recipient_id), row.head_sequence)
        for row in connection.execute(select(OrderingKey.__table__))
        if row.head_sequence is not None
    )
    return DatabaseState(
        [_row(row) for row in found], heads, key_heads, tuple(find_wrong_entries(connection))
    )


def _row(row: Any) -> Row:
    envelope = orjson.loads(row.envelope or b"{}")
    return Row(
        event_id=encode_id(Prefix.EVENT, row.event_id),
        recipient_id=encode_id(Prefix.AGENT, row.recipient_id),
        name=envelope.get("correlation_id") or "",
        status=STATUS_BY_STATE[State(row.state)].value,
        sequence=getattr(row, "sequence_number", None),
        generation=getattr(row, "claim_generation", 0),
        attempts=getattr(row, "attempts", 0),
        max_attempts=row.max_attempts,
        key=envelope.get("ordering_key"),
        ordering_sequence=getattr(row, "ordering_sequence", None),
        redriven=getattr(row, "redriven", False),
        report_of=envelope["causation_id"] if envelope.get("type") == "delivery_report" else None,
    )
