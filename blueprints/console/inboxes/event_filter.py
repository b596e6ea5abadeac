"""Parse the filters of the event list. `templates/console/macros/filters.html` documents them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta

from sqlalchemy.orm import Session

from blueprints.console.common.forms import INVALID_CHOICE, parse_times
from blueprints.console.quarantine.filter import TIME_RANGES, UNKNOWN_ID
from restante.accounts.names import display_names, find_agent_id_by_name
from restante.accounts.projects import load_projects
from restante.ids import Prefix, decode_id
from restante.lifecycle import Status
from restante.reporting.event_filter import EventFilter
from restante.storage.clock import database_now

FILTER_FIELDS = (
    *("inbox", "project", "state", "type", "sender", "correlation_id", "ordering_key", "cause"),
    *("hours", "since", "until"),
)
MAX_VALUE_LENGTH = 320
VERBATIM_FIELDS = ("correlation_id", "ordering_key")
"""These may start or end with a space."""


@dataclass(frozen=True, slots=True)
class ParsedFilter:
    """The filter of the event list.

    Attributes:
        fields: The parameters that are set, as they appear in a URL.
        names: The display names of the ids in `fields`.
        errors: Errors by field. If there are any, the filter must not be used.
    """

    filter: EventFilter
    fields: Mapping[str, str]
    names: Mapping[str, str]
    errors: Mapping[str, str]


def parse_event_filter(session: Session, tenant_id: bytes, args: Mapping[str, str]) -> ParsedFilter:
    """Parse query parameters. An unknown inbox, project or sender matches no event."""
    fields = {
        name: (text if name in VERBATIM_FIELDS else text.strip())[:MAX_VALUE_LENGTH]
        for name in FILTER_FIELDS
        if (text := args.get(name, "")).strip()
    }
    if "since" in fields or "until" in fields:
        fields.pop("hours", None)
    names = display_names(session, tenant_id, [fields.get("inbox"), fields.get("sender")])
    recipient_id = project_id = None
    if inbox := fields.get("inbox"):
        recipient_id = (
            decode_id(Prefix.AGENT, inbox)
            if inbox in names
            else find_agent_id_by_name(session, tenant_id, inbox)
        ) or UNKNOWN_ID
    if "project" in fields:
        project = load_projects(session, tenant_id).get(fields["project"])
        project_id = UNKNOWN_ID if project is None else project.id
    times, errors = parse_times(fields, "since", "until")
    since, until = times.get("since"), times.get("until")
    if since and until and until <= since:
        errors["until"] = "The end of the time range must be later than its start"
    if fields.get("hours") in TIME_RANGES:
        since = database_now(session) - timedelta(hours=int(fields["hours"]))
    elif "hours" in fields:
        errors["hours"] = INVALID_CHOICE
    status = next((status for status in Status if status == fields.get("state")), None)
    if "state" in fields and status is None:
        errors["state"] = INVALID_CHOICE
    if "cause" in fields and not re.fullmatch("[0-9a-f]{32}", fields["cause"]):
        errors["cause"] = "Choose a cause on the Quarantine page"
    sender = fields.get("sender")
    event_filter = EventFilter(
        recipient_id=recipient_id,
        project_id=project_id,
        status=status,
        type=fields.get("type"),
        sender=sender and names.get(sender, sender),
        correlation_id=fields.get("correlation_id"),
        ordering_key=fields.get("ordering_key"),
        cause=fields.get("cause"),
        since=since,
        until=until,
    )
    return ParsedFilter(event_filter, fields, names, errors)
