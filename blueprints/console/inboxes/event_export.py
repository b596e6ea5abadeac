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

    def read(session: Session, token: str | None) -> Page[dict[str, Any]] | None:
        login = resume_session(session, cookie, extend=False)
        if login is None or not role_allows(login.member.role, Permission.EVENTS_READ):
            return None
        reader = replace(admin, role=login.member.role)
        return list_event_rows(session, reader, filters, token=token, with_results=True)

    def iter_parts() -> Iterator[str]:
        yield format_csv_header(_COLUMNS)
        token = None
        while True:
            started_at = time.thread_time()
            if (page := database.read(partial(read, token=token))) is None:
                yield format_csv_row([_STOPPED])
                return
            text = "".join(map(_format_row, page.items))
            duration = time.thread_time() - started_at
            yield text
            if (token := page.next_token) is None:
                return
            # A claim needs several turns of the event loop, so a brief pause would slow agents down.
            time.sleep(min(duration, _MAX_PAUSE_SECONDS))

    return iter_parts()


def _format_row(row: dict[str, Any]) -> str:
    return format_csv_row(None if row[name] is None else str(row[name]) for name in _COLUMNS)
