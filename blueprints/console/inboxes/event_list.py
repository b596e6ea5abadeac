"""The tenant's event list, with its filters, side panel, payload previews and payload search."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from flask import Blueprint, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.event_selection import (
    TIME_RANGES,
    EventSelection,
    read_list_selection,
)
from blueprints.console.common.filter_bar import MAX_SUGGESTIONS, with_query
from blueprints.console.common.forms import FormError, paging
from blueprints.console.common.json_viewer import with_redaction_labels
from blueprints.console.common.lookups import load_names, load_slugs
from blueprints.console.common.sealed import seal, unseal
from blueprints.console.common.search_steps import is_search_step, search_paging
from restante.accounts.projects import load_projects
from restante.errors import NotFound
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.reading.event_filter import LIST_FILTERS
from restante.permissions.roles import Permission
from restante.reporting.events.event_detail import inspect_event, read_content
from restante.reporting.events.event_labels import load_labels
from restante.reporting.inboxes.inbox_events import ListedEvent
from restante.reporting.search.event_counts import count_events
from restante.reporting.search.event_search import list_tenant_events
from restante.reporting.search.name_search import list_agent_names
from restante.reporting.search.payload_query import PayloadQuery, decode_escapes
from restante.reporting.search.payload_search import PayloadResults, read_payloads, search_payloads
from restante.reporting.search.search_terms import list_recent_terms
from restante.storage import search_steps
from restante.storage.search_steps import SearchPage
from restante_server.extensions import app_state, run_transaction

blueprint = Blueprint("event_list", __name__)

PAGE_SIZE = 25
MAX_TEXT_LENGTH = 200
PREVIEW_LENGTH = 240
_PREVIEW_BYTES = 16 * PREVIEW_LENGTH
_BEFORE_MATCH = 60


def _read_selection(session: Session) -> EventSelection:
    return read_list_selection(session, LIST_FILTERS, request.args)


def render_event_list(session: Session, **context: Any) -> Response:
    """Render the page of events that the query string selects, without payload previews."""
    selection = _read_selection(session)
    return _render(session, selection, _list_events(session, selection), **context)


@blueprint.post("/events/payloads")
@blueprint.post("/events/selected")
@permission_required(Permission.EVENTS_READ, draft_label="Search payloads", is_repeatable=True)
def open_payloads(session: Session) -> Response:
    """Redirect to the same URL with `view`, which lets this session see the payloads.

    This is a POST so that no other site can cause an audited read, and because the search text must
    stay out of URLs. `view` holds the text in encrypted form.
    """
    text = request.form.get("text", "").strip()
    if len(text) > MAX_TEXT_LENGTH:
        error = f"Enter at most {MAX_TEXT_LENGTH} characters, not {len(text):,}"
        selection = _read_selection(session).with_errors({"payload text": error})
        return _render(session, selection, SearchPage([]), status=422, text=text[:2_000])
    view = seal(session, text, purpose=request.path)
    return redirect(with_query(request.path, request.args, {"view": view}), 303)


@blueprint.get("/events/payloads")
@permission_required(Permission.EVENTS_READ, own_transactions=True)
def show_payloads() -> Response:
    """List events with their payloads, or only those that match the search. Every load is audited."""
    text, selection = run_transaction(
        lambda session: (_read_view(session), _read_selection(session))
    )
    if text is None:
        return run_transaction(_render_without_view)
    if selection.errors:
        return run_transaction(
            lambda session: _render(session, selection, SearchPage([]), text=text)
        )
    admin, database, query = current_user.admin, app_state().database, PayloadQuery(text)
    results: PayloadResults | None = None
    if text:
        results = search_payloads(database, admin, selection.filter, query, **paging(PAGE_SIZE))
        page, payloads = results.page, results.payloads
    else:
        page = run_transaction(lambda session: _list_events(session, selection))
        payloads = read_payloads(database, admin, page, max_bytes=_PREVIEW_BYTES)
    context: dict[str, Any] = {
        "text": text,
        "wanted": query.value,
        "results": results,
        "previews": {key: _build_preview(found, query.value) for key, found in payloads.items()},
        "view": request.args["view"],
    }
    return run_transaction(
        lambda session: _render(session, selection, page, reads_selected=True, **context)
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


def _build_list_url() -> str:
    return with_query(url_for("console.events.index"), request.args, {"view": None})


def _list_events(session: Session, selection: EventSelection) -> SearchPage[ListedEvent]:
    if selection.errors:
        return SearchPage([])
    admin = current_user.admin
    return list_tenant_events(session, admin, selection.filter, **search_paging(PAGE_SIZE))


def _render(
    session: Session,
    selection: EventSelection,
    page: SearchPage[ListedEvent],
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
    events = [event for event in (*page.items, selected) if event is not None]
    filtered_ids = [selection.fields.get("recipient"), selection.filter.sender_id]
    names = load_names(session, [*filtered_ids, *(event.recipient_id for event in events)])
    inbox_id = selection.filter.recipient_id
    if not is_search_step():
        context["choices"] = _list_choices(session, page)
        if not selection.errors:
            context["counts"] = count_events(session, admin, selection.filter)
    return render_form(
        "console/inboxes/events.html",
        poll_url=_build_list_url(),  # A poll must not read payloads again.
        page=page,
        search=page.progress,
        labels=load_labels(session, admin, [event.event_id for event in events]),
        filters=selection.fields,
        error=FormError(errors=selection.errors, status=status),
        names=names,
        inbox_id=encode_id(Prefix.AGENT, inbox_id) if inbox_id and not selection.errors else None,
        page_token=None if selection.errors else request.args.get("page"),
        selected_id=selected_id,
        selected=selected,
        content=content,
        projects=load_slugs(session),
        projects_without_payloads=_list_projects_without_payloads(session, selection)
        if context.get("results")
        else [],
        scan_limit=search_steps.SCAN_LIMIT,
        **context,
    )


def _list_projects_without_payloads(session: Session, selection: EventSelection) -> list[str]:
    """Return the slugs of the filter's projects that delete a payload on completion."""
    projects = load_projects(session, current_user.admin.tenant_id).values()
    return sorted(
        project.slug
        for project in projects
        if not project.keep_payload_seconds and selection.filter.project_id in (None, project.id)
    )


def _list_choices(session: Session, page: SearchPage[ListedEvent]) -> dict[str, Any]:
    """Return the options and suggestions of each filter."""
    admin = current_user.admin
    choices: dict[str, Any] = {
        name: {value for event in page.items if (value := getattr(event, name))}
        for name in ("type", "sender", "correlation_id", "ordering_key")
    }
    for name, terms in list_recent_terms(session, admin, limit=MAX_SUGGESTIONS).items():
        choices[name].update(terms)
    return {name: sorted(values) for name, values in choices.items()} | {
        "recipient": list_agent_names(session, admin, limit=MAX_SUGGESTIONS),
        "since": TIME_RANGES,
    }


def _build_preview(payload: bytes, wanted: str) -> str:
    """Return one line of a redacted payload, starting shortly before the text that was wanted."""
    labelled = with_redaction_labels(payload.decode(errors="replace"))
    text = " ".join(decode_escapes(labelled).split())
    found = text.lower().find(wanted.lower())
    start = found - _BEFORE_MATCH if found + len(wanted) > PREVIEW_LENGTH else 0
    end = max(0, start) + PREVIEW_LENGTH
    return ("…" if start > 0 else "") + text[max(0, start) : end] + ("…" if end < len(text) else "")
