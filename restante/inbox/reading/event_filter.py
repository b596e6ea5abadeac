"""The filters that select events in the console, the API and the commands.

`parse_filter` validates the values and resolves the names for all three. The event list, the
quarantine and bulk cancellation each apply the result in their own scan, on their own indexes.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from sqlalchemy.orm import Session

from restante.accounts.clients import find_client
from restante.accounts.names import display_names, has_no_controls, list_ids_by_name
from restante.accounts.projects import load_projects
from restante.errors import ValidationFailed
from restante.ids import Prefix
from restante.inbox.state.reports import SERVER_PRODUCER
from restante.lifecycle import Status
from restante.models.accounts import PrincipalKind
from restante.storage.clock import database_now
from restante.times import YEARS, explain_empty_range, parse_time

MAX_VALUE_LENGTH = 320
QUARANTINE_REASONS = ("attempts_exhausted", "release_loop", "rejected", "loop")
RETRYING = "retrying"
"""The `status` that selects the pending events that have had a failed attempt."""

_TIME_FORMATS = (
    "a time such as 2031-05-01 or 2031-05-01T09:30:00Z (in UTC unless it has an offset), or an "
    "age such as 30m, 1h or 7d"
)
_SECONDS_BY_UNIT = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
_PUBLIC_ID = re.compile(r"[a-z]{2,4}_[0-9a-f]{32}")
_PRODUCER_PREFIXES = (Prefix.AGENT, Prefix.SERVICE, Prefix.SOURCE, Prefix.MEMBER)


class FilterSet(NamedTuple):
    """The filters that a scan can apply, with their help texts, and the values of its `status`."""

    descriptions: Mapping[str, str]
    statuses: Sequence[str] = ()


_COMMON_FILTERS = {
    "recipient": "Only events for this agent, by name or ID.",
    "sender": "Only events from this producer, by ID or by the name that the event shows.",
    "project": "Only events in the project with this slug.",
    "type": "Only events of exactly this type.",
}
_CAUSE_FILTER = {"failure_signature": "Only events with this signature, which identifies a cause."}
QUARANTINE_FILTERS = FilterSet(
    {
        **_COMMON_FILTERS,
        **_CAUSE_FILTER,
        "code": "Only events whose last error has exactly this code.",
        "quarantine_reason": f"Only events with this reason: {', '.join(QUARANTINE_REASONS)}.",
        "since": f"Only events quarantined at this time or later. Give {_TIME_FORMATS}.",
        "until": "Only events quarantined before this time.",
    }
)
CANCEL_FILTERS = FilterSet(
    {
        **_COMMON_FILTERS,
        "correlation_id": "Only events with exactly this correlation ID.",
        "ordering_key": "Only events with exactly this ordering key.",
        "status": "Only events with this status: pending or scheduled.",
        "since": f"Only events that are due at this time or later. Give {_TIME_FORMATS}. It selects "
        "scheduled events only together with the status scheduled.",
        "until": "Only events that are due before this time.",
    },
    statuses=(Status.PENDING, Status.SCHEDULED),
)
LIST_FILTERS = FilterSet(
    {
        **CANCEL_FILTERS.descriptions,
        "status": f"Only events with this status: {', '.join(Status)} or {RETRYING}.",
        **_CAUSE_FILTER,
    },
    statuses=(*Status, RETRYING),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class EventFilter:
    """Conditions that events must all match exactly.

    Attributes:
        sender: The producer's name when it published the event.
        sender_id: The producer's public id.
        is_sender_unknown: No producer has that name or id now. Events can still match, because
            they outlive a source that is renamed or deleted.
        only_retries: Narrows the pending events to those that have had a failed attempt.
        since: The earliest `available_at` in UTC, or in the quarantine `quarantined_at`.
        until: The exclusive end of that range.
    """

    recipient_id: bytes | None = None
    sender: str | None = None
    sender_id: str | None = None
    is_sender_unknown: bool = False
    project_id: bytes | None = None
    type: str | None = None
    correlation_id: str | None = None
    ordering_key: str | None = None
    status: Status | None = None
    only_retries: bool = False
    failure_signature: str | None = None
    code: str | None = None
    quarantine_reason: str | None = None
    since: datetime | None = None
    until: datetime | None = None

    @property
    def page_key(self) -> str:
        """Identifies the list in a page token. It has no times, because an age such as 1h moves."""
        return repr(replace(self, since=None, until=None))

    @property
    def includes_scheduled(self) -> bool:
        """Whether scheduled events can match. All of them are due after `since`, however old they are."""
        return self.status is Status.SCHEDULED or (self.status is None and self.since is None)

    def before(self, moment: datetime) -> EventFilter:
        """Return a copy whose time range ends at `moment` at the latest."""
        return replace(self, until=min(self.until or moment, moment))

    def check_sender(self) -> None:
        """Raise InvalidFilter for an unknown sender. A bulk action calls this if nothing matches."""
        if self.is_sender_unknown:
            address = self.sender or self.sender_id
            detail = f"No agent, service or source in this tenant has the ID or name {address!r}."
            raise InvalidFilter({"sender": detail})


class InvalidFilter(ValidationFailed):
    """A filter is unknown or has an invalid value.

    Attributes:
        problems: The message for each such filter, by name.
    """

    def __init__(self, problems: Mapping[str, str]) -> None:
        errors = [{"pointer": f"/filter/{name}", "detail": text} for name, text in problems.items()]
        super().__init__(errors=errors)
        self.problems = problems


def parse_filter(
    session: Session,
    tenant_id: bytes,
    allowed: FilterSet,
    values: Mapping[str, str | None],
    *,
    now: datetime | None = None,
) -> EventFilter:
    """Validate filters and resolve their names. Ignoring a wrong one would select more events.

    Args:
        session: The open transaction.
        tenant_id: The tenant whose names apply.
        allowed: The filters that the caller's scan applies.
        values: The text of each filter that was given.
        now: The time from which an age counts back. The default is the current time.

    Raises:
        InvalidFilter: A filter is unknown, empty or invalid, or names no agent or project.
    """
    fields: dict[str, Any] = {}
    problems: dict[str, str] = {}
    for name, value in values.items():
        try:
            text = _check_text(allowed, name, value)
            if name in ("since", "until"):
                fields[name] = _parse_time_or_age(text, now or database_now(session))
            else:
                fields |= _resolve_value(session, tenant_id, allowed, name, text)
        except ValueError as error:
            problems[name[:60]] = str(error)
    filters = EventFilter(**fields)
    if problem := explain_empty_range(filters.since, filters.until):
        problems["until"] = problem
    if problems:
        raise InvalidFilter(problems)
    return filters


def _check_text(allowed: FilterSet, name: str, text: str | None) -> str:
    if name not in allowed.descriptions:
        raise ValueError(f"This filter does not exist here. Use {', '.join(allowed.descriptions)}.")
    if text is None or not text.strip():
        raise ValueError("The value is empty. Give a value, or leave the filter out.")
    if len(text) > MAX_VALUE_LENGTH or not has_no_controls(text):
        raise ValueError(f"Give up to {MAX_VALUE_LENGTH} characters, without control characters.")
    if re.search(r"[\ud800-\udfff]", text):
        raise ValueError("Give the value in UTF-8.")
    return text


def _resolve_value(
    session: Session, tenant_id: bytes, allowed: FilterSet, name: str, text: str
) -> dict[str, Any]:
    """Return the fields of `EventFilter` that one filter sets, or raise ValueError."""
    match name:
        case "recipient":
            if agent := find_client(session, tenant_id, PrincipalKind.AGENT, text):
                return {"recipient_id": agent.id}
            raise ValueError(f"No agent in this tenant has the ID or name {text!r}.")
        case "project":
            if project := load_projects(session, tenant_id).get(text):
                return {"project_id": project.id}
            raise ValueError(f"No project in this tenant has the slug {text!r}.")
        case "sender":
            return _resolve_sender(session, tenant_id, text)
        case "status":
            _check_choice(text, allowed.statuses)
            status = Status.PENDING if text == RETRYING else Status(text)
            return {"status": status, "only_retries": text == RETRYING}
        case "quarantine_reason":
            _check_choice(text, QUARANTINE_REASONS)
        case "failure_signature" if not re.fullmatch("[0-9a-f]{32}", text):
            raise ValueError("Give the 32 hexadecimal digits of a quarantined event's signature.")
    return {name: text}


def _check_choice(text: str, choices: Collection[str]) -> None:
    if text not in choices:
        raise ValueError(f"{text!r} is not one of {', '.join(choices)}.")


def _resolve_sender(session: Session, tenant_id: bytes, address: str) -> dict[str, Any]:
    if address == SERVER_PRODUCER["id"]:
        return {"sender": address}
    if _PUBLIC_ID.fullmatch(address):
        is_known = address in display_names(session, tenant_id, [address])
        return {"sender_id": address, "is_sender_unknown": not is_known}
    named = list_ids_by_name(session, tenant_id, address)
    public_ids = [public_id for public_id in named if public_id.startswith(_PRODUCER_PREFIXES)]
    if len(public_ids) > 1:
        raise ValueError(
            f"More than one producer has this name. Use one of their IDs: {', '.join(public_ids)}."
        )
    if public_ids and public_ids[0].startswith(
        Prefix.MEMBER
    ):  # Its events do not have its address.
        return {"sender_id": public_ids[0]}
    return {"sender": address, "is_sender_unknown": not public_ids}


def _parse_time_or_age(text: str, now: datetime) -> datetime:
    """Return a time or an age as naive UTC. A date stands for the start of that day."""
    try:
        if age := re.fullmatch(r"([0-9]+)([smhd])", text):
            at = now - timedelta(seconds=int(age[1]) * _SECONDS_BY_UNIT[age[2]])
        else:
            at = parse_time(text)
    except (ValueError, OverflowError):
        raise ValueError(f"{text!r} is not {_TIME_FORMATS}.") from None
    if at.year not in YEARS:
        raise ValueError("Give a time in the years 1970 to 8999.")
    return at
