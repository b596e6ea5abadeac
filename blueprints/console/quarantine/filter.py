"""Parse which quarantined events a URL or form selects.

An invalid filter matches nothing: a page shows the error, and a bulk action does not start.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any
from urllib.parse import urlencode

from flask import url_for
from sqlalchemy.orm import Session
from werkzeug.datastructures import MultiDict

from blueprints.console.common.forms import INVALID_CHOICE, InvalidInput, join_errors, parse_times
from blueprints.console.common.user import current_user
from restante.accounts.names import find_agent_id_by_name
from restante.accounts.projects import load_projects
from restante.ids import Prefix, decode_id
from restante.quarantine.selection import FailureFilter
from restante.storage.clock import database_now

UNKNOWN_ID = bytes(16)
TIME_RANGES = {"1": "Last hour", "24": "Last 24 hours", "168": "Last 7 days"}
REASON_LABELS = {
    "attempts_exhausted": "Max attempts reached",
    "rejected": "Rejected by the agent",
    "release_loop": "Release limit reached",
    "loop": "Loop limit reached",
}
MAX_SELECTED_EVENTS = 100
_CAUSE = re.compile(r"[0-9a-f]{32}")
_FILTER_LABELS = {
    "cause": "cause",
    "project": "project",
    "inbox": "inbox",
    "code": "error",
    "type": "type",
    "sender": "sender",
    "reason": "reason",
    "hours": "time range",
    "since": "since",
    "until": "until",
}
ALL_FIELD = "all"
"""Selects the whole quarantine. An empty filter never means that."""
COUNTED_AT_FIELD = "counted"
"""The time of the dry run. Events that were quarantined later are not selected."""
SELECTION_FIELDS = frozenset({*_FILTER_LABELS, ALL_FIELD, COUNTED_AT_FIELD, "event", "ticked"})
"""All the fields that select events."""


@dataclass(frozen=True, slots=True)
class QuarantineFilter:
    """A selection of quarantined events.

    Attributes:
        filter: The filter for the engine.
        fields: The fields that are set, as they appear in a URL or form.
        events: The ids of individually selected events.
        errors: Errors by field.
        counted_at: The time of the dry run.

    """

    filter: FailureFilter
    fields: Mapping[str, str]
    events: tuple[str, ...] = ()
    errors: Mapping[str, str] = field(default_factory=dict)
    counted_at: datetime | None = None

    @property
    def target(self) -> Any:
        """The selected event ids, or else the filter, as a bulk job takes them."""
        if self.events:
            return [decode_id(Prefix.EVENT, text) for text in self.events]
        return self.filter

    def query(self, **overrides: str) -> str:
        """Return the selection as a query string. An empty override removes its field."""
        fields = {name: text for name, text in {**self.fields, **overrides}.items() if text}
        query = urlencode({**fields, "event": self.events}, doseq=True)
        return f"?{query}" if query else ""

    def chips(self) -> list[tuple[str, str, str]]:
        """Return (label, value, query string without this field) for each field that is set."""
        return [
            (title, _format_value(name, self.fields[name]), self.query(**{name: ""}))
            for name, title in _FILTER_LABELS.items()
            if name in self.fields and not (name == "since" and "hours" in self.fields)
        ]

    def as_of(self, moment: datetime) -> QuarantineFilter:
        """Return a copy that selects only the events that were quarantined by `moment`."""
        fields = {**self.fields, COUNTED_AT_FIELD: moment.isoformat()}
        if self.filter.since is not None:
            fields["since"] = self.filter.since.isoformat()
        until = min(self.filter.until or moment, moment)
        filter_ = replace(self.filter, until=until)
        return replace(self, filter=filter_, fields=fields, counted_at=moment)


def check_query(args: MultiDict[str, str]) -> None:
    """Raise InvalidInput for an unknown or repeated parameter, which could widen a bulk action."""
    errors = {
        name[:60]: "This filter does not exist"
        for name in args
        if name not in (*SELECTION_FIELDS, "draft")
    }
    repeated = (name for name in SELECTION_FIELDS - {"event"} if len(args.getlist(name)) > 1)
    _raise_if_invalid(
        {**errors, **dict.fromkeys(repeated, "This parameter appears more than once in the URL")}
    )


def parse_selection(session: Session, args: MultiDict[str, str]) -> QuarantineFilter:
    """Parse the target of a bulk action. Raise InvalidInput if it is invalid or empty."""
    selection = parse_filter(session, args)
    if "ticked" in args:
        if not selection.events:
            detail = "Go back and select at least one event. Nothing was changed."
            back_url = url_for("console.quarantine.events") + selection.query()
            raise InvalidInput(detail, title="No events selected", back_url=back_url)
        return QuarantineFilter(FailureFilter(), {}, selection.events)
    _raise_if_invalid(selection.errors)
    if selection.events and any(name in selection.fields for name in _FILTER_LABELS):
        _raise_if_invalid({"event": "Provide either event IDs or a filter, not both"})
    if not selection.events and selection.fields.keys().isdisjoint({*_FILTER_LABELS, ALL_FIELD}):
        detail = (
            "Select a cause or individual events. To select every quarantined event, add ?all=yes "
            "to the URL. Nothing was changed."
        )
        raise InvalidInput(
            detail, title="No events selected", back_url=url_for("console.quarantine.index")
        )
    return selection


def _raise_if_invalid(errors: Mapping[str, str]) -> None:
    if errors:
        raise InvalidInput(
            f"{join_errors(errors)} Nothing was changed.",
            back_url=url_for("console.quarantine.index"),
        )


def parse_filter(session: Session, args: MultiDict[str, str]) -> QuarantineFilter:
    """Parse a filter for a page. An unknown or invalid value matches no event."""
    fields = {
        name: text
        for name in (*_FILTER_LABELS, ALL_FIELD, COUNTED_AT_FIELD)
        if (text := args.get(name, "").strip()[:190])
    }
    tenant_id = current_user.admin.tenant_id
    project_id = recipient_id = None
    if "project" in fields:
        project = load_projects(session, tenant_id).get(fields["project"])
        project_id = UNKNOWN_ID if project is None else project.id
    if "inbox" in fields:
        recipient_id = find_agent_id_by_name(session, tenant_id, fields["inbox"]) or UNKNOWN_ID
    cause = fields.get("cause")
    if cause is not None and not _CAUSE.fullmatch(cause):
        cause = "none"
    times, errors = parse_times(fields, "since", "until", COUNTED_AT_FIELD)
    if fields.get("hours", "1") not in TIME_RANGES:
        errors["hours"] = INVALID_CHOICE
    if fields.get("reason", "rejected") not in REASON_LABELS:
        errors["reason"] = INVALID_CHOICE
    if fields.get(ALL_FIELD, "yes") != "yes":
        errors[ALL_FIELD] = INVALID_CHOICE
    since, counted_at = times.get("since"), times.get(COUNTED_AT_FIELD)
    if "until" in fields:  # A custom range replaces a preset.
        fields.pop("hours", None)
    if since is None and fields.get("hours") in TIME_RANGES:
        since = database_now(session) - timedelta(hours=int(fields["hours"]))
    filter_ = FailureFilter(
        failure_signature=cause,
        recipient_id=UNKNOWN_ID if errors else recipient_id,
        project_id=project_id,
        error_text=fields.get("code"),
        type=fields.get("type"),
        sender=fields.get("sender"),
        quarantine_reason=fields.get("reason"),
        since=since,
        until=min((at for at in (times.get("until"), counted_at) if at), default=None),
    )
    events = tuple(dict.fromkeys(text[:64] for text in args.getlist("event")[:MAX_SELECTED_EVENTS]))
    if any(name in fields for name in _FILTER_LABELS):
        fields.pop(ALL_FIELD, None)
    return QuarantineFilter(filter_, fields, events, errors, counted_at)


def _format_value(name: str, text: str) -> str:
    if name == "hours":
        return TIME_RANGES.get(text, text)
    return REASON_LABELS.get(text, text) if name == "reason" else text
