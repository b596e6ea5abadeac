"""The search box: ids lead to their page, and other text to grouped results."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session

from blueprints.console.common import current_user, permission_required
from blueprints.console.common.filter_bar import with_query
from blueprints.console.common.responses import MAX_URL_LENGTH, safe_next_url
from blueprints.console.common.search_steps import is_search_step, search_paging
from restante.ids import Prefix
from restante.permissions.roles import Permission
from restante.quarantine.error_search import ErrorMatch, search_errors
from restante.reporting.events.event_labels import load_labels
from restante.reporting.search.id_search import Location, complete_event_id, locate
from restante.reporting.search.name_search import search_by_name
from restante.reporting.search.search_terms import EventValues, load_event_values
from restante.storage.search_steps import Progress
from restante_server.extensions import app_state, htmx

blueprint = Blueprint("search", __name__)

MAX_QUERY_LENGTH = 320
MAX_RESULTS = 10
"""The number of results in each group of the results page."""
MAX_SUGGESTIONS = 3
_PUBLIC_ID = re.compile(r"(?<![a-z0-9])([a-z]{2,4})_([0-9a-f]{32})(?![0-9a-f])")
_SHORT_EVENT_ID = re.compile(r"(?:evt_)?([0-9a-f]{12,32})…?")


@dataclass(frozen=True, slots=True)
class _Page:
    """The page of one kind of resource: its endpoint, its URL variable and who may open it."""

    title: str
    endpoint: str
    variable: str | None
    permission: Permission = Permission.EVENTS_READ


_PAGES = {
    Prefix.EVENT: _Page("Events", "events.show", "event_id"),
    Prefix.AGENT: _Page("Agents", "inboxes.show", "agent_id"),
    Prefix.SERVICE: _Page("Services", "services.show", "service_id", Permission.AGENTS_READ),
    Prefix.PROJECT: _Page("Projects", "projects.show", "slug", Permission.AGENTS_READ),
    Prefix.SOURCE: _Page("Webhook sources", "sources.show", "source_id", Permission.SOURCES_READ),
    Prefix.SCHEDULE: _Page("Schedules", "schedules.show", "schedule_id", Permission.SCHEDULES_READ),
    Prefix.MEMBER: _Page("Members", "members.show", "member_id", Permission.MEMBERS_READ),
    Prefix.CALLBACK: _Page(
        "Webhook callbacks", "callbacks.show", "callback_id", Permission.CALLBACKS_READ
    ),
    Prefix.ATTEMPT: _Page(
        "Callback deliveries", "callback_attempts.show", "attempt_id", Permission.CALLBACKS_READ
    ),
    Prefix.ASSIGNMENT: _Page("Assignments", "assignments.show", "assignment_id"),
    Prefix.JOB: _Page("Jobs", "jobs.show", "job_id", Permission.QUARANTINE_READ),
    Prefix.AUDIT: _Page("Audit log", "audit.show", "entry_id", Permission.AUDIT_READ),
    Prefix.TENANT: _Page("Tenant", "overview.index", None),
}
_NAMED = (
    *(Prefix.AGENT, Prefix.SERVICE, Prefix.PROJECT),
    *(Prefix.SOURCE, Prefix.SCHEDULE, Prefix.MEMBER),
)
_EVENT_VALUES = {
    "type": ("Event types", "console.events.index"),
    "correlation_id": ("Conversations", "console.conversations.show"),
    "ordering_key": ("Ordering keys", "console.events.index"),
    "sender": ("Events by sender", "console.events.index"),
}


@dataclass(frozen=True, slots=True)
class Result:
    """A link to something that was found. An error has `error` in place of a `text`.

    Titles and errors can repeat, so their results have an `event_id` that tells them apart.
    """

    url: str
    text: str = ""
    error: ErrorMatch | None = None
    event_id: str | None = None


@blueprint.get("/search")
@permission_required(Permission.EVENTS_READ)
def index(session: Session) -> ResponseReturnValue:
    """Redirect to the page of an id or of the only matching agent, or list the results by kind."""
    query = _read_query()
    if found := _find_id(session, request.args.get("q", "")[:MAX_URL_LENGTH]):
        return redirect(found[1].url, 303)
    limit = MAX_RESULTS + 1
    values = _load_values(session, query, **search_paging(limit))
    if is_search_step() and values.progress.searched_to and not values.has_new_values:
        return render_template("console/_search_progress.html", q=query, search=values.progress)
    groups = _search_groups(session, query, limit, values)
    texts = {result.text for results in groups.values() for result in results}
    if texts == {query} and groups.keys() - {"Events by sender"} == {"Agents"}:
        return redirect(groups["Agents"][0].url, 303)
    if list(groups) == ["Events"] and len(groups["Events"]) == 1:
        return redirect(groups["Events"][0].url, 303)
    event_ids = [each.event_id for results in groups.values() for each in results if each.event_id]
    return render_template(
        "console/search.html",
        q=query,
        groups=groups,
        labels=load_labels(session, current_user.admin, event_ids),
        limit=MAX_RESULTS,
        search=values.progress,
        page_token=values.next_token,
    )


@blueprint.get("/search/suggestions")
@permission_required(Permission.EVENTS_READ)
def suggestions(session: Session) -> ResponseReturnValue:
    """Return the first results as the options of the search box's list."""
    query = _read_query()
    if not htmx:
        return redirect(with_query(url_for("console.search.index"), {"q": query}), 303)
    if found := _find_id(session, query):
        groups = {found[0]: [found[1]]}
    else:
        values = _load_values(session, query, limit=MAX_SUGGESTIONS)
        groups = _search_groups(session, query, MAX_SUGGESTIONS, values)
    return render_template("console/_search_suggestions.html", q=query, groups=groups)


def _read_query() -> str:
    return request.args.get("q", "").strip()[:MAX_QUERY_LENGTH]


def _find_id(session: Session, text: str) -> tuple[str, Result] | None:
    """Return the group and the result for an id, alone or within other text, or a console URL."""
    text, own_url = text.strip(), app_state().settings.public_url
    ids = _PUBLIC_ID.findall(text.lower())[-3:] or _PUBLIC_ID.findall("".join(text.lower().split()))
    if re.fullmatch("[0-9a-f]{32}", text):
        ids = [(prefix, text) for prefix in Prefix]
    for name, digits in reversed(ids[: len(Prefix)]):
        with suppress(ValueError):  # The prefix is unknown.
            location = locate(session, current_user.admin, Prefix(name), bytes.fromhex(digits))
            if location is not None and current_user.can(_PAGES[location.prefix].permission):
                if location.prefix is Prefix.EVENT:
                    return "Events", _load_event_results(session, [location.id])[0]
                url = _build_url(location)
                if name == Prefix.KEY and location.prefix is Prefix.AGENT:
                    url = url_for("console.credentials.index", agent_id=location.id)
                return _PAGES[location.prefix].title, Result(url, f"{name}_{digits}")
    if not ids and text.startswith(f"{own_url}/"):
        path = safe_next_url(text.removeprefix(own_url), max_length=MAX_URL_LENGTH)
        return None if path is None else ("Pages", Result(path, path))
    return None


def _load_values(session: Session, query: str, **paging: Any) -> EventValues:
    if not query:
        return EventValues({}, {}, [], None, Progress(), has_new_values=False)
    return load_event_values(session, current_user.admin, query, **paging)


def _search_groups(
    session: Session, query: str, limit: int, values: EventValues
) -> dict[str, list[Result]]:
    """Return up to `limit` results of each kind by its title."""
    groups = _iter_groups(session, query, limit, values) if query else ()
    return {title: results for title, results in groups if results}


def _iter_groups(
    session: Session, query: str, limit: int, values: EventValues
) -> Iterator[tuple[str, list[Result]]]:
    admin = current_user.admin
    if short_id := _SHORT_EVENT_ID.fullmatch(query.lower()):
        ids = complete_event_id(session, admin, short_id[1], limit=limit)
        yield "Events", _load_event_results(session, ids)
    for prefix in _NAMED:
        if current_user.can(_PAGES[prefix].permission):
            named = search_by_name(session, admin, prefix, query, limit=limit)
            links = [Result(_build_url(Location(prefix, each.id)), each.name) for each in named]
            yield _PAGES[prefix].title, links
    titles = [
        Result(_build_url(Location(Prefix.EVENT, event_id)), title, event_id=event_id)
        for event_id, title in values.titles.items()
    ]
    yield "Event titles", titles
    for field, (title, endpoint) in _EVENT_VALUES.items():
        path, found = url_for(endpoint), values.by_field[field]
        yield title, [Result(with_query(path, {field: value}), value) for value in found]
    if current_user.can(Permission.QUARANTINE_READ):
        errors = search_errors(session, admin, query, limit=limit, event_ids=values.failed_ids)
        yield "Errors", [_build_error_result(error) for error in errors]


def _load_event_results(session: Session, event_ids: list[str]) -> list[Result]:
    labels = load_labels(session, current_user.admin, event_ids)
    return [
        Result(_build_url(Location(Prefix.EVENT, event_id)), label.name, event_id=event_id)
        for event_id, label in labels.items()
    ]


def _build_url(location: Location) -> str:
    page = _PAGES[location.prefix]
    values: dict[str, Any] = {page.variable: location.id} if page.variable else {}
    return url_for(f"console.{page.endpoint}", **values)


def _build_error_result(error: ErrorMatch) -> Result:
    if error.is_quarantined:
        url = url_for("console.quarantine.show_cause", signature=error.failure_signature)
    else:
        url = url_for("console.events.show", event_id=error.event_id)
    return Result(url, error=error, event_id=error.event_id)
