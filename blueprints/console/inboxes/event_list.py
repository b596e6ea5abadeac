"""The tenant's event list, with its filters, side panel, payload previews and payload search.

`templates/console/macros/filters.html` documents the filters.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from flask import Blueprint, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.filter_bar import MAX_SUGGESTIONS, with_query
from blueprints.console.common.forms import INVALID_CHOICE, FormError, paging, parse_times
from blueprints.console.common.json_viewer import with_redaction_labels
from blueprints.console.common.lookups import load_names, load_slugs
from blueprints.console.common.sealed import seal, unseal
from blueprints.console.quarantine.filter import TIME_RANGES, UNKNOWN_ID
from restante.accounts.names import find_agent_id_by_name
from restante.accounts.projects import load_projects
from restante.errors import NotFound
from restante.ids import Prefix, decode_id, encode_id
from restante.lifecycle import Status
from restante.permissions.roles import Permission
from restante.reporting.event_counts import count_events
from restante.reporting.event_detail import inspect_event, read_content
from restante.reporting.event_filter import EventFilter
from restante.reporting.event_labels import load_labels
from restante.reporting.event_search import SCAN_LIMIT, EventPage, list_tenant_events
from restante.reporting.name_search import list_agent_names
from restante.reporting.payload_query import PayloadQuery, decode_escapes
from restante.reporting.payload_search import PayloadResults, read_payloads, search_payloads
from restante.reporting.search_terms import list_recent_terms
from restante.storage.clock import database_now
from restante_server.extensions import app_state, run_transaction

FILTER_FIELDS = (
    *("inbox", "project", "state", "type", "sender", "correlation_id", "ordering_key", "cause"),
    *("hours", "since", "until"),
)
MAX_VALUE_LENGTH = 320
VERBATIM_FIELDS = ("correlation_id", "ordering_key")
"""These may start or end with a space."""
blueprint = Blueprint("event_list", __name__)

PAGE_SIZE = 25
MAX_TEXT_LENGTH = 200
PREVIEW_LENGTH = 240
_PREVIEW_BYTES = 16 * PREVIEW_LENGTH
_BEFORE_MATCH = 60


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


def _parse_filter(session: Session) -> ParsedFilter:
    """Parse query parameters. An unknown inbox, project or sender matches no event."""
    fields = {
        name: (text if name in VERBATIM_FIELDS else text.strip())[:MAX_VALUE_LENGTH]
        for name in FILTER_FIELDS
        if (text := request.args.get(name, "")).strip()
    }
    if "since" in fields or "until" in fields:
        fields.pop("hours", None)
    tenant_id = current_user.admin.tenant_id
    names = load_names(session, [fields.get("inbox"), fields.get("sender")])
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
    only_retries = fields.get("state") == "retrying"
    if only_retries:
        status = Status.PENDING
    elif "state" in fields and status is None:
        errors["state"] = INVALID_CHOICE
    if "cause" in fields and not re.fullmatch("[0-9a-f]{32}", fields["cause"]):
        errors["cause"] = "Choose a cause on the Quarantine page"
    sender = fields.get("sender")
    event_filter = EventFilter(
        recipient_id=recipient_id,
        project_id=project_id,
        status=status,
        only_retries=only_retries,
        type=fields.get("type"),
        sender=sender and names.get(sender, sender),
        correlation_id=fields.get("correlation_id"),
        ordering_key=fields.get("ordering_key"),
        cause=fields.get("cause"),
        since=since,
        until=until,
    )
    return ParsedFilter(event_filter, fields, names, errors)


def render_event_list(session: Session, **context: Any) -> Response:
    """Render the page of events that the query string selects, without payload previews."""
    parsed = _parse_filter(session)
    return _render(session, parsed, _list_events(session, parsed), **context)


@blueprint.post("/events/payloads")
@blueprint.post("/events/selected")
@permission_required(Permission.EVENTS_READ)
def open_payloads(session: Session) -> Response:
    """Redirect to the same URL with `view`, which lets this session see the payloads.

    This is a POST so that no other site can cause an audited read, and because the search text must
    stay out of URLs. `view` holds the text in encrypted form.
    """
    text = request.form.get("text", "").strip()
    if len(text) > MAX_TEXT_LENGTH:
        error = f"Enter at most {MAX_TEXT_LENGTH} characters, not {len(text):,}"
        parsed = _parse_filter(session)
        parsed = replace(parsed, errors={**parsed.errors, "payload text": error})
        return _render(session, parsed, EventPage([]), status=422, text=text[:2_000])
    view = seal(session, text, purpose=request.path)
    return redirect(with_query(request.path, _read_parameters(), {"view": view}), 303)


@blueprint.get("/events/payloads")
@permission_required(Permission.EVENTS_READ, own_transactions=True)
def show_payloads() -> Response:
    """List events with their payloads, or only those that match the search. Every load is audited."""
    text, parsed = run_transaction(lambda session: (_read_view(session), _parse_filter(session)))
    if text is None:
        return run_transaction(_render_without_view)
    if parsed.errors:
        return run_transaction(lambda session: _render(session, parsed, EventPage([]), text=text))
    admin, database, query = current_user.admin, app_state().database, PayloadQuery(text)
    results: PayloadResults | None = None
    if text:
        results = search_payloads(database, admin, parsed.filter, query, **paging(PAGE_SIZE))
        page, payloads = results.page, results.payloads
    else:
        page = run_transaction(lambda session: _list_events(session, parsed))
        payloads = read_payloads(database, admin, parsed.filter, page, max_bytes=_PREVIEW_BYTES)
    context: dict[str, Any] = {
        "text": text,
        "wanted": query.value,
        "results": results,
        "previews": {key: _build_preview(found, query.value) for key, found in payloads.items()},
        "view": request.args["view"],
    }
    return run_transaction(
        lambda session: _render(session, parsed, page, reads_selected=True, **context)
    )


@blueprint.get("/events/selected")
@permission_required(Permission.EVENTS_READ)
def show_selected_payload(session: Session) -> Response:
    """List events, and show the payload of the selected event in the side panel."""
    if _read_view(session) is None:
        return _render_without_view(session)
    return render_event_list(session, reads_selected=True)


def _read_view(session: Session) -> str | None:
    return unseal(session, request.args.get("view", ""), purpose=request.path)


def _render_without_view(session: Session) -> Response:
    if "view" not in request.args:
        return redirect(_build_list_url(), 303)
    return render_event_list(session, is_view_expired=True)


def _read_parameters() -> dict[str, str]:
    return {name: request.args.get(name, "")[:500] for name in (*FILTER_FIELDS, "page", "selected")}


def _build_list_url() -> str:
    return with_query(url_for("console.events.index"), _read_parameters())


def _list_events(session: Session, parsed: ParsedFilter) -> EventPage:
    if parsed.errors:
        return EventPage([])
    return list_tenant_events(session, current_user.admin, parsed.filter, **paging(PAGE_SIZE))


def _render(
    session: Session,
    parsed: ParsedFilter,
    page: EventPage,
    *,
    status: int = 200,
    reads_selected: bool = False,
    **context: Any,
) -> Response:
    admin = current_user.admin
    selected = content = None
    selected_id = request.args.get("selected", "")[:64]
    with suppress(NotFound):  # Another tenant's event looks like an unknown one.
        if raw_id := decode_id(Prefix.EVENT, selected_id):
            selected = inspect_event(session, admin, raw_id)
            content = read_content(session, admin, raw_id) if reads_selected else None
    events = [event for event in (*page.events, selected) if event is not None]
    names = load_names(session, [event.recipient_id for event in events])
    inbox_id = parsed.filter.recipient_id
    return render_form(
        "console/inboxes/events.html",
        poll_url=_build_list_url(),  # A poll must not read payloads again.
        page=page,
        labels=load_labels(session, admin, [event.event_id for event in events]),
        filters=parsed.fields,
        error=FormError(errors=parsed.errors, status=status),
        names={**names, **parsed.names},
        inbox_id=encode_id(Prefix.AGENT, inbox_id) if inbox_id and inbox_id != UNKNOWN_ID else None,
        page_token=None if parsed.errors else request.args.get("page"),
        selected_id=selected_id,
        selected=selected,
        content=content,
        counts=None if parsed.errors else count_events(session, admin, parsed.filter),
        projects=load_slugs(session),
        projects_without_payloads=_list_projects_without_payloads(session, parsed)
        if context.get("results")
        else [],
        choices=_list_choices(session, page),
        scan_limit=SCAN_LIMIT,
        **context,
    )


def _list_projects_without_payloads(session: Session, parsed: ParsedFilter) -> list[str]:
    """Return the slugs of the filter's projects that delete a payload on completion."""
    projects = load_projects(session, current_user.admin.tenant_id).values()
    return sorted(
        project.slug
        for project in projects
        if not project.keep_payload_seconds and parsed.filter.project_id in (None, project.id)
    )


def _list_choices(session: Session, page: EventPage) -> dict[str, Any]:
    """Return the options and suggestions of each filter."""
    admin = current_user.admin
    choices: dict[str, Any] = {
        name: {value for event in page.events if (value := getattr(event, name))}
        for name in ("type", "sender", "correlation_id", "ordering_key")
    }
    for name, terms in list_recent_terms(session, admin, limit=MAX_SUGGESTIONS).items():
        choices[name].update(terms)
    return {name: sorted(values) for name, values in choices.items()} | {
        "inbox": list_agent_names(session, admin, limit=MAX_SUGGESTIONS),
        "hours": TIME_RANGES,
    }


def _build_preview(payload: bytes, wanted: str) -> str:
    """Return one line of a redacted payload, starting shortly before the text that was wanted."""
    labelled = with_redaction_labels(payload.decode(errors="replace"))
    text = " ".join(decode_escapes(labelled).split())
    found = text.lower().find(wanted.lower())
    start = found - _BEFORE_MATCH if found + len(wanted) > PREVIEW_LENGTH else 0
    end = max(0, start) + PREVIEW_LENGTH
    return ("…" if start > 0 else "") + text[max(0, start) : end] + ("…" if end < len(text) else "")
