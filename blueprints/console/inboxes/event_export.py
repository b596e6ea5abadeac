"""Export the filtered event list as CSV."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any

from flask import Blueprint, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, permission_required
from blueprints.console.common.cookies import SESSION_COOKIE, read_cookie
from blueprints.console.common.event_selection import read_list_selection
from blueprints.console.common.forms import InvalidInput, join_errors
from blueprints.console.common.responses import (
    CSV_MEDIA_TYPE,
    attachment,
    format_csv_header,
    format_csv_row,
)
from restante.audit.entries import Action
from restante.inbox.reading.event_filter import LIST_FILTERS, EventFilter
from restante.lifecycle import Status
from restante.members.sessions import resume_session
from restante.permissions.roles import Permission, role_allows
from restante.reporting.search.event_rows import COLUMNS, list_event_rows
from restante.storage.pagination import Page
from restante_server.extensions import app_state

blueprint = Blueprint("event_export", __name__)

_COLUMNS = (*COLUMNS, "result")
_AUDITED_VALUES = ("recipient", "sender", "project", "type", "status", "since", "until")
"""The other filters can hold personal data, and the audit log is never erased."""
_MAX_PAUSE_SECONDS = 0.1
_MAX_REMEMBERED = 100_000
"""The number of scheduled events that are not exported again if they become due meanwhile."""
_STOPPED = "This export is incomplete, because your session or your access has ended."


@blueprint.post("/events/export")
@permission_required(Permission.EVENTS_READ, is_repeatable=True)
def export(session: Session) -> Response:
    """Stream the events that the query string selects. This is a POST because it is audited."""
    selection = read_list_selection(session, LIST_FILTERS, request.args)
    if selection.errors:
        raise InvalidInput(join_errors(selection.errors), back_url=url_for("console.events.index"))
    filters = ", ".join(
        f"{name} {text[:40]}" if name in _AUDITED_VALUES else name
        for name, text in selection.fields.items()
    )
    reason = f"Filtered by {filters}" if filters else "All events"
    current_user.admin.record(session, Action.EVENT_EXPORT, reason=reason)
    return attachment(_stream_csv(selection.filter), CSV_MEDIA_TYPE, "events.csv")


def _stream_csv(filters: EventFilter) -> Iterator[str]:
    """Return an iterator that reads each page in its own transaction, with the member's current role.

    It runs after the request has ended, so it cannot use `db.session` or `current_user`.
    """
    admin, database = current_user.admin, app_state().database
    cookie = read_cookie(SESSION_COOKIE)

    def read(session: Session, part: EventFilter, token: str | None) -> Page[dict[str, Any]] | None:
        login = resume_session(session, cookie, extend=False)
        if login is None or not role_allows(login.member.role, Permission.EVENTS_READ):
            return None
        reader = replace(admin, role=login.member.role)
        return list_event_rows(session, reader, part, token=token, with_results=True)

    def iter_text() -> Iterator[str]:
        yield format_csv_header(_COLUMNS)
        due_soonest: set[str] = set()
        for part in _split_filter(filters):
            token = None
            while True:
                started_at = time.thread_time()
                if (page := database.read(partial(read, part=part, token=token))) is None:
                    yield format_csv_row([_STOPPED])
                    return
                rows = [row for row in page.items if row["event_id"] not in due_soonest]
                if part.status is Status.SCHEDULED and len(due_soonest) < _MAX_REMEMBERED:
                    due_soonest.update(row["event_id"] for row in rows)
                text = "".join(map(_format_row, rows))
                duration = time.thread_time() - started_at
                yield text
                if (token := page.next_token) is None:
                    break
                # A claim needs several turns of the event loop, so a brief pause would slow agents down.
                time.sleep(min(duration, _MAX_PAUSE_SECONDS))

    return iter_text()


def _split_filter(filters: EventFilter) -> list[EventFilter]:
    """Return the filters of the lists that together have every match.

    Scheduled events have their own list. It comes first, so that an event that becomes due
    meanwhile is not missed.
    """
    if filters.status is None and filters.includes_scheduled:
        return [replace(filters, status=Status.SCHEDULED), filters]
    return [filters]


def _format_row(row: dict[str, Any]) -> str:
    return format_csv_row(None if row[name] is None else str(row[name]) for name in _COLUMNS)
