"""Load what tells events apart in a list: their names, their outcomes and their cost."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import orjson
from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.tenants import load_redacted_paths
from restante.ids import Prefix, decode_id
from restante.inbox.events.failures import load_last_failures
from restante.inbox.events.lookup import iter_envelopes
from restante.inbox.events.rows import AWAITS_ANSWER, HAS_FAILED, join_content, select_by_event_id
from restante.inbox.events.runs import ClaimReport, load_runs
from restante.inbox.events.timeline import TimelineKind
from restante.inbox.events.titles import name_event
from restante.lifecycle import PENDING_STATES, SUPERSEDED
from restante.models.inbox import EventContent, EventHistory, InboxEvent

_IDS: Any = bindparam("ids", expanding=True)
_FACTS = join_content(
    select_by_event_id(
        InboxEvent.event_id,
        InboxEvent.state,
        AWAITS_ANSWER.label("awaits_answer"),
        HAS_FAILED.label("has_failed"),
        # `listen --confirm` completes an event with this result if the person declines.
        (EventContent.result == b'{"declined":true}').label("is_declined"),
    )
).where(InboxEvent.event_id.in_(_IDS))
_SUPERSEDED = (
    select(EventHistory.event_id)
    .filter_by(kind=TimelineKind.CANCELLED, reason=SUPERSEDED)
    .where(EventHistory.event_id.in_(_IDS))
)


@dataclass(slots=True)
class EventLabel:
    """An event's name, its title unless it is redacted, its run, and how it ended.

    Attributes:
        has_failed: Its latest claim has failed. The counts of retries use the same condition.
        error: The failure for which a pending event will be retried.
    """

    name: str = "Deleted event"
    number_and_type: str = ""
    title: str | None = None
    run: ClaimReport | None = None
    is_superseded: bool = False
    is_declined: bool = False
    awaits_answer: bool = False
    has_failed: bool = False
    error: Mapping[str, Any] | None = None


def load_labels(
    session: Session, admin: AdminCaller, event_ids: Iterable[str]
) -> dict[str, EventLabel]:
    """Return a label for each public id. The caller has already found the events in the tenant."""
    labels = {event_id: EventLabel() for event_id in event_ids}
    by_id = {raw: labels[text] for text in labels if (raw := decode_id(Prefix.EVENT, text))}
    if not (ids := sorted(by_id)):
        return labels
    # Redaction rules cannot describe a title, so any rule hides it.
    is_redacted = bool(load_redacted_paths(session, admin))
    for row in iter_envelopes(session, ids):
        label, envelope = by_id[row.event_id], orjson.loads(row.envelope)
        label.title = None if is_redacted else envelope.get("title")
        label.name = name_event(label.title, envelope["type"], row.sequence_number)
        label.number_and_type = name_event(None, envelope["type"], row.sequence_number)
    for run in load_runs(session, ids):
        by_id[run.event_id].run = run
    retry_ids = []
    for facts in session.execute(_FACTS, {"ids": ids}):
        label = by_id[facts.event_id]
        label.awaits_answer, label.has_failed = bool(facts.awaits_answer), bool(facts.has_failed)
        label.is_declined = bool(facts.is_declined)
        if facts.has_failed and facts.state in PENDING_STATES:
            retry_ids.append(facts.event_id)
    for event_id in session.scalars(_SUPERSEDED, {"ids": ids}):
        by_id[event_id].is_superseded = True
    if retry_ids:
        for event_id, failure in load_last_failures(session, retry_ids).items():
            by_id[event_id].error = failure.error
    return labels
