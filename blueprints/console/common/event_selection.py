"""Read which events a URL or form selects. The engine's `parse_filter` validates the filters."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any

from sqlalchemy.orm import Session
from werkzeug.datastructures import MultiDict

from blueprints.console.common.forms import FORM_KEY_FIELD, parse_times
from blueprints.console.common.return_link import BACK_FIELD
from blueprints.console.common.search_steps import PROGRESS_FIELD
from blueprints.console.common.user import current_user
from restante.ids import Prefix, decode_id
from restante.inbox.reading.event_filter import EventFilter, FilterSet, InvalidFilter, parse_filter
from restante.storage.clock import database_now

TIME_RANGES = {"1h": "Last hour", "24h": "Last 24 hours", "7d": "Last 7 days"}
REASON_LABELS = {
    "attempts_exhausted": "Max attempts reached",
    "rejected": "Rejected by the agent",
    "release_loop": "Release limit reached",
    "loop": "Loop limit reached",
}
FILTER_LABELS = {
    "recipient": "Recipient",
    "sender": "Sender",
    "project": "Project",
    "type": "Type",
    "correlation_id": "Correlation ID",
    "ordering_key": "Ordering key",
    "status": "Status",
    "failure_signature": "Cause",
    "code": "Error code",
    "quarantine_reason": "Reason",
    "since": "Since",
    "until": "Until",
}
FREE_TEXT_FILTERS = ("type", "correlation_id", "ordering_key", "code")
"""An event's own value can start or end with a space, so these are trimmed only when they are typed."""
MAX_SELECTED_EVENTS = 100
SELECTION_FIELDS = ("event", "selected", "all", "counted")
"""The fields that select events for a bulk action, besides the filters.

`event` is an event's id, and `selected` marks a list's checkboxes, of which one must be checked.
`all=yes` selects the whole quarantine. `counted` is the time of the dry run.
"""
_VALUE_LABELS = {"since": TIME_RANGES, "quarantine_reason": REASON_LABELS}
_LIST_FIELDS = ("page", "selected", "view", PROGRESS_FIELD)
_FORM_FIELDS = ("csrf", "audit_reason", FORM_KEY_FIELD, BACK_FIELD)


@dataclass(frozen=True, slots=True)
class EventSelection:
    """The events that a list shows, or that a bulk action applies to.

    Attributes:
        filter: The filter for the engine. It matches no event if there are errors.
        fields: The filters that are set, as they appear in a URL or form.
        errors: Errors by field.
        events: The public ids of individually selected events.
        counted_at: The time of a bulk action's dry run.
    """

    filter: EventFilter
    fields: Mapping[str, str]
    errors: Mapping[str, str] = field(default_factory=dict)
    events: tuple[str, ...] = ()
    counted_at: datetime | None = None

    @property
    def target(self) -> EventFilter | list[bytes | None]:
        """The selected event ids, or else the filter, as a bulk job takes them."""
        return [decode_id(Prefix.EVENT, text) for text in self.events] or self.filter

    @property
    def form_fields(self) -> MultiDict[str, Any]:
        """The fields with which a bulk action's form or URL selects the same events again."""
        fields: MultiDict[str, Any] = MultiDict([("event", text) for text in self.events])
        if not self.events:
            fields.update(self.fields or {"all": "yes"})
        if self.counted_at:
            fields["counted"] = self.counted_at.isoformat()
        return fields

    def chips(self) -> list[tuple[str, str]]:
        """Return the label and the displayed value of each filter that is set."""
        return [
            (label, _VALUE_LABELS.get(name, {}).get(text, text))
            for name, label in FILTER_LABELS.items()
            if (text := self.fields.get(name))
        ]

    def with_errors(self, errors: Mapping[str, str]) -> EventSelection:
        """Return a selection that also has these errors, if any, and then matches no event."""
        if not errors:
            return self
        nothing = EventFilter(recipient_id=bytes(16))
        return replace(self, filter=nothing, errors={**self.errors, **errors})


def trim_filters(args: MultiDict[str, str], exact: Collection[str]) -> MultiDict[str, str]:
    """Return the filled-in fields of a filter form. All but `exact` lose the spaces around them."""
    fields = (
        (name, text if name in exact else text.strip()) for name, text in args.items(multi=True)
    )
    return MultiDict([(name, text) for name, text in fields if text])


def read_list_selection(
    session: Session, allowed: FilterSet, args: MultiDict[str, str]
) -> EventSelection:
    """Read the filters of a list. An unknown one is an error, because actions apply to the list."""
    return _read_filters(session, allowed, trim_filters(args, FREE_TEXT_FILTERS), _LIST_FIELDS)


def read_bulk_selection(
    session: Session, allowed: FilterSet, args: MultiDict[str, str], own_fields: Collection[str]
) -> EventSelection:
    """Read the target of a bulk action. `own_fields` are the other fields of the action's form."""
    times, errors = parse_times(args, "counted")
    counted_at = times.get("counted") or database_now(session)
    other_fields = (*SELECTION_FIELDS, *_FORM_FIELDS, *own_fields)
    selection = _read_filters(session, allowed, args, other_fields, counted_at)
    events = tuple(dict.fromkeys(args.getlist("event")))
    if len(events) > MAX_SELECTED_EVENTS:
        errors["event"] = f"Select up to {MAX_SELECTED_EVENTS} events in the list"
    if selection.fields and (events or "selected" in args):
        errors["event"] = "Provide either event IDs or a filter, not both"
    if args.get("all", "yes") != "yes":
        errors["all"] = "Use all=yes, or leave it out"
    return replace(selection, events=events, counted_at=counted_at).with_errors(errors)


def _read_filters(
    session: Session,
    allowed: FilterSet,
    args: MultiDict[str, str],
    other_fields: Collection[str],
    now: datetime | None = None,
) -> EventSelection:
    fields = {name: text for name, text in args.items() if name not in other_fields}
    try:
        filters = parse_filter(session, current_user.admin.tenant_id, allowed, fields, now=now)
    except InvalidFilter as error:
        known = {name: text for name, text in fields.items() if name in allowed.descriptions}
        return EventSelection(EventFilter(), known).with_errors(error.problems)
    repeated = [name for name in fields if len(args.getlist(name)) > 1]
    errors = dict.fromkeys(repeated, "This filter appears more than once. Keep one value")
    return EventSelection(filters, fields).with_errors(errors)
