"""Load the facts about claimed events that a holder without memory needs.

A claim does not return them, because they cost statements that a worker has no use for.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.inbox.events import failures, lookup
from restante.inbox.events.lookup import StoredRow
from restante.inbox.reading.questions import load_inherited_outcomes, load_outcomes
from restante.models.inbox import BlockedEvent
from restante.storage.clock import database_now
from restante.storage.loading import count_rows

MAX_LATER_EVENTS = 100


@dataclass(frozen=True, slots=True)
class Background:
    """The facts about one event.

    Attributes:
        age: The time since the event was published, or since its scheduled time.
        last_error: The last failure, as the API shows it.
        later_events: How many events wait behind it on its ordering key, up to `MAX_LATER_EVENTS`.
        outcomes: How its questions have ended. See `questions.load_outcomes`.
        inherited_outcomes: The same for the events that it is a copy of.
    """

    age: timedelta = timedelta(0)
    cancel_requested: bool = False
    last_error: dict[str, Any] | None = None
    later_events: int = 0
    outcomes: Mapping[bytes, str] = field(default_factory=dict)
    inherited_outcomes: Mapping[bytes, str] = field(default_factory=dict)


def load_backgrounds(session: Session, event_ids: Sequence[bytes]) -> list[Background]:
    """Return the facts about each event, in order. The caller must have claimed the events."""
    found, now = lookup.load_events(session, event_ids, StoredRow), database_now(session)
    failed = failures.load_last_failures(session, event_ids)
    backgrounds = {
        event_id: Background(
            age=now - event.row.available_at,
            cancel_requested=bool(event.row.cancel_requested),
            last_error=failed[event_id].error if event_id in failed else None,
            later_events=count_later_events(session, event.row),
            outcomes=load_outcomes(session, event_id) if event.row.question_id else {},
            inherited_outcomes=load_inherited_outcomes(session, event.row),
        )
        for event_id, event in found.items()
    }
    return [backgrounds.get(event_id, Background()) for event_id in event_ids]


def count_later_events(session: Session, head: StoredRow) -> int:
    """Count the events that wait behind the first one of an ordering key, up to a limit."""
    if not head.key_hash:
        return 0
    blocked = select(BlockedEvent.ordering_sequence).filter_by(
        recipient_id=head.recipient_id, project_id=head.project_id, key_hash=head.key_hash
    )
    return count_rows(session, blocked.limit(MAX_LATER_EVENTS))
