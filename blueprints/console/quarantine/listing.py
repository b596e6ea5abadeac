"""The quarantine, listed by cause or by event."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import orjson
from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session

from blueprints.console.common import current_user, permission_required
from blueprints.console.common.event_selection import (
    REASON_LABELS,
    TIME_RANGES,
    read_list_selection,
)
from blueprints.console.common.filter_bar import MAX_SUGGESTIONS, with_query
from blueprints.console.common.forms import InvalidInput, join_errors
from blueprints.console.common.lookups import load_names, load_slugs
from blueprints.console.common.return_link import RETURNING_FIELD
from blueprints.console.common.search_steps import is_search_step, search_paging
from restante.accounts.tenants import load_redacted_paths
from restante.bulk.jobs import QUARANTINE_ACTIONS, list_jobs
from restante.bulk.progress import JobProgress, list_job_progress
from restante.inbox.reading.event_filter import QUARANTINE_FILTERS, EventFilter
from restante.permissions.roles import Permission
from restante.quarantine import causes
from restante.quarantine.listing import search_quarantined
from restante.reporting.events.event_detail import (
    inspect_event,
    load_provider_messages,
    read_content,
)
from restante.reporting.events.event_labels import load_labels
from restante.reporting.inboxes.overviews import read_inboxes
from restante.reporting.search.name_search import list_agent_names
from restante.reporting.search.search_terms import list_recent_terms
from restante.times import parse_time
from restante_server.extensions import htmx

blueprint = Blueprint("quarantine", __name__)

PAGE_SIZE = 20
MAX_SHARES = 5
"""The number of inboxes, and of senders, that a cause's page names."""


@blueprint.get("/quarantine")
@permission_required(Permission.QUARANTINE_READ)
def index(session: Session) -> str:
    """List the causes of failure, most frequent first, with the jobs that are running."""
    admin = current_user.admin
    selection = read_list_selection(session, QUARANTINE_FILTERS, request.args)
    jobs, _ = list_jobs(session, admin, limit=1)
    jobs = [job for job in jobs if job.action in QUARANTINE_ACTIONS]
    running = list_job_progress(session, admin, selection.filter)
    groups = list_causes(session, selection.filter)
    actor_ids = [progress.job.actor_id for progress in running] + [job.actor_id for job in jobs]
    return render_template(
        "console/quarantine/causes.html",
        selection=selection,
        groups=groups,
        differences=causes.describe_differences(groups),
        max_causes=causes.MAX_GROUPS,
        running=running,
        last_job=jobs[0] if jobs else None,
        names=load_names(session, [*actor_ids, *(group.recipient_id for group in groups)]),
        **_filter_choices(session),
    )


@blueprint.get("/quarantine/events")
@permission_required(Permission.QUARANTINE_READ)
def events(session: Session) -> ResponseReturnValue:
    """List quarantined events, newest first."""
    return _render_events(session, cause=None)


@blueprint.get("/quarantine/causes/<signature>")
@permission_required(Permission.QUARANTINE_READ)
def show_cause(session: Session, signature: str) -> ResponseReturnValue:
    """Show one cause with its events."""
    return _render_events(session, cause=signature)


@blueprint.post("/quarantine/causes/<signature>")
@permission_required(Permission.QUARANTINE_READ)
def show_sample(session: Session, signature: str) -> ResponseReturnValue:
    """Show a cause with its latest stack trace and payload. This is a POST because it is audited."""
    return _render_events(session, cause=signature)


def list_unfinished_jobs(session: Session, target: Any) -> list[JobProgress]:
    """Return the running jobs that have yet to process events of a selection's `target`."""
    running = list_job_progress(session, current_user.admin, target)
    return [progress for progress in running if progress.remaining_count]


def list_causes(session: Session, filters: EventFilter) -> list[causes.FailureCause]:
    """Return the causes to show. That of a failed harness has the provider's message."""
    admin = current_user.admin
    groups = causes.list_groups(session, admin, filters)
    harness_ids = [cause.sample_id for cause in groups if cause.code == "harness_error"]
    messages = load_provider_messages(session, admin, harness_ids)
    return [
        replace(c, message=messages.get(c.sample_id, c.message))
        for c in causes.mark_variants(session, admin, filters, groups)
    ]


def _describe_cause(
    session: Session, filters: EventFilter, cause: causes.FailureCause
) -> dict[str, Any]:
    """Return the template variables for the top of a cause's page."""
    admin = current_user.admin
    breakdown = causes.load_breakdown(session, admin, filters)
    counts = dict(breakdown.inboxes[:MAX_SHARES])
    inboxes = read_inboxes(session, admin, list(counts))
    return {
        "breakdown": breakdown,
        "max_shares": MAX_SHARES,
        "affected_inboxes": [(inboxes[agent_id], count) for agent_id, count in counts.items()],
        "latest": inspect_event(session, admin, cause.sample_id),
        "unredacted": not load_redacted_paths(session, admin),
        "sample": read_content(session, admin, cause.sample_id)
        if request.method == "POST"
        else None,
    }


def _render_events(session: Session, *, cause: str | None) -> ResponseReturnValue:
    admin, args = current_user.admin, request.args.copy()
    group, running = None, []
    if cause is not None:
        args["failure_signature"] = cause
    is_returning = args.poplist(RETURNING_FIELD) and not htmx
    selection = read_list_selection(session, QUARANTINE_FILTERS, args)
    if cause is not None and not is_search_step():
        if selection.errors.keys() - {"failure_signature"}:
            back_url = url_for(".show_cause", signature=cause)
            raise InvalidInput(join_errors(selection.errors), back_url=back_url)
        groups = list_causes(session, selection.filter)
        if not groups:  # A resolved cause looks the same as an unknown one.
            filters = {**selection.fields, "failure_signature": None}
            if is_returning:
                return redirect(with_query(url_for(".index"), filters), 303)
            return render_template("console/quarantine/no_matches.html", filters=filters), 404
        group = groups[0]
        running = list_unfinished_jobs(session, selection.filter)
    page = search_quarantined(session, admin, selection.filter, **search_paging(PAGE_SIZE))
    rows = [_parse_row(text) for text in page.items]
    actor_ids = [progress.job.actor_id for progress in running]
    return render_template(
        "console/quarantine/events.html",
        selection=selection,
        group=group,
        **({} if group is None else _describe_cause(session, selection.filter, group)),
        rows=rows,
        labels=load_labels(session, admin, [row["event_id"] for row in rows]),
        page_token=page.next_token,
        search=page.progress,
        running=running,
        names=load_names(session, [*(row["recipient_id"] for row in rows), *actor_ids]),
        **({"projects": load_slugs(session)} if is_search_step() else _filter_choices(session)),
    )


def _filter_choices(session: Session) -> dict[str, Any]:
    admin = current_user.admin
    terms = list_recent_terms(session, admin, limit=MAX_SUGGESTIONS)
    return {
        "projects": load_slugs(session),
        "suggestions": {
            **terms,
            "recipient": list_agent_names(session, admin, limit=MAX_SUGGESTIONS),
        },
        "reasons": REASON_LABELS,
        "time_ranges": TIME_RANGES,
    }


def _parse_row(text: bytes) -> dict[str, Any]:
    event: dict[str, Any] = orjson.loads(text)
    return {**event, "quarantined_at": parse_time(event["quarantined_at"])}
