"""Tell a bad event from an outage of a callback's endpoint.

A 500 or a timeout can mean either, so the relay collects evidence:

1. After a failure, it probes the endpoint with a different event.
2. If the endpoint accepts an event that was sent after the failed one, that one is *overtaken*.
3. An overtaken event is a *suspect*, unless a new event has failed since the last success.
4. A suspect's failure uses an attempt if the endpoint still answers challenges (`Relay`).

An endpoint that fails for every event has no suspects, so it uses no attempts. The exception is a
timeout of its only event, because that event's work may run each time.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import takewhile

from sqlalchemy import delete, select
from sqlalchemy.orm import Session

from restante.inbox.events import indexes
from restante.lifecycle import EventRow, State
from restante.models.callbacks import Callback, CallbackFailure
from restante.models.inbox import Inbox, QueueEntry
from restante.storage.clock import database_now


@dataclass(frozen=True, slots=True)
class Evidence:
    """What earlier deliveries say about an event that is about to be sent.

    Attributes:
        failures: How often the callback has failed to deliver the event.
        is_only_event: Whether no other event is claimable or in flight.
        was_unanswered: Whether one of these requests timed out or lost its connection.
        stops_endpoint: Whether the endpoint was unresponsive right after one of these failures.
    """

    failures: int = 0
    is_overtaken: bool = False
    is_suspect: bool = False
    is_only_event: bool = False
    was_unanswered: bool = False
    stops_endpoint: bool = False


class EventChooser:
    """Chooses the events of a callback's next batch. Use one for a single claim."""

    def __init__(self, session: Session, hook: Callback, *, running: Sequence[Evidence]) -> None:
        self._session, self._hook = session, hook
        self.skips_unanswered = any(evidence.was_unanswered for evidence in running)
        self._failures: dict[bytes, CallbackFailure] = {}

    @property
    def is_probing(self) -> bool:
        """Return whether the last delivery failed, so that the next one carries another event."""
        return self._hook.retry_at is not None

    def choose(self, candidates: Sequence[EventRow]) -> Sequence[EventRow]:
        """Return those of the claimable events to send now.

        An event that has failed before starts alone, and two that got no answer never overlap. If
        one of them crashes or blocks the endpoint, no healthy event fails with it a second time.
        """
        self._load_failures([event.event_id for event in candidates if event.first_claimed_at])
        if self.skips_unanswered:
            unanswered = {row.event_id for row in self._failures.values() if row.was_unanswered}
            candidates = [event for event in candidates if event.event_id not in unanswered]
        if self.is_probing:
            return self._choose_probe(candidates)
        new = takewhile(lambda event: event.event_id not in self._failures, candidates)
        return list(new) or candidates[:1]

    def get_evidence(self, event_id: bytes, *, is_only_event: bool) -> Evidence:
        """Return the evidence about a chosen event."""
        hook, failure = self._hook, self._failures.get(event_id)
        if failure is None:
            return Evidence(is_only_event=is_only_event)
        is_overtaken = failure.first_position < hook.accepted_position
        return Evidence(
            failures=failure.failures,
            is_overtaken=is_overtaken,
            is_suspect=is_overtaken and hook.failed_position < hook.accepted_position,
            is_only_event=is_only_event,
            was_unanswered=failure.was_unanswered,
            stops_endpoint=failure.stops_endpoint,
        )

    def _choose_probe(self, candidates: Sequence[EventRow]) -> Sequence[EventRow]:
        """Choose an event that has not failed yet, or else the one whose backoff ends first."""
        new = [event for event in candidates if event.event_id not in self._failures]
        if new or not candidates:
            return new[:1]
        first = min(candidates, key=lambda event: self._failures[event.event_id].retry_at)
        backoff_ends = (self._failures[first.event_id].retry_at, self._hook.retry_at)
        now = database_now(self._session)
        return [first] if any(end and end <= now for end in backoff_ends) else []

    def _load_failures(self, event_ids: Sequence[bytes]) -> None:
        if event_ids:
            query = select(CallbackFailure).where(
                CallbackFailure.callback_id == self._hook.id,
                CallbackFailure.event_id.in_(event_ids),
            )
            self._failures = {row.event_id: row for row in self._session.scalars(query)}


def is_backlog_failing(session: Session, hook: Callback, event_id: bytes) -> bool:
    """Return whether another event has failed since the last success, and more wait for a key.

    Each event of an ordering key looks like the only one when its turn comes.
    """
    other_failures = (
        select(CallbackFailure.event_id)
        .join(Callback, Callback.callback_id == CallbackFailure.callback_id)
        .where(
            CallbackFailure.callback_id == hook.id,
            CallbackFailure.event_id != event_id,
            CallbackFailure.first_position > Callback.accepted_position,
        )
    )
    waiting = indexes.select_in_states(State.WAITING).where(Inbox.recipient_id == hook.agent_id)
    waiting = waiting.with_only_columns(QueueEntry.sequence_number)
    return bool(session.scalar(select(other_failures.exists() & waiting.exists())))


def record_failure(
    session: Session,
    hook: Callback,
    event_id: bytes,
    *,
    position: int,
    retry_at: datetime,
    is_unanswered: bool,
    stops_endpoint: bool,
) -> None:
    """Record that a locked callback has failed to deliver an event.

    Args:
        position: The delivery's place in the order in which the callback's requests were sent.
        retry_at: When the event may probe the endpoint again.
    """
    query = select(CallbackFailure).filter_by(callback_id=hook.id, event_id=event_id)
    failure = session.scalar(query)
    if failure is None:
        failure = CallbackFailure(
            callback_id=hook.id,
            event_id=event_id,
            first_position=position,
            failures=0,
            was_unanswered=False,
            stops_endpoint=False,
        )
        session.add(failure)
        hook.failed_position = max(hook.failed_position, position)
    failure.failures += 1
    failure.retry_at = retry_at
    failure.was_unanswered |= is_unanswered
    failure.stops_endpoint |= stops_endpoint
    session.flush()


def forget_failures(session: Session, hook: Callback, event_id: bytes) -> None:
    """Delete the failures of an event that the endpoint has accepted."""
    session.execute(delete(CallbackFailure).filter_by(callback_id=hook.id, event_id=event_id))
