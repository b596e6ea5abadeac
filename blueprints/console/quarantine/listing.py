"""Quarantine: by cause, and event by event. Reading changes nothing."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import orjson
from flask import Blueprint, Response, request

from blueprints.console.forms import InvalidInput, join_errors
from blueprints.console.guard import permission_required
from blueprints.console.layout import administrator, render_page
from blueprints.console.quarantine.filter import REASON_LABELS, TIME_RANGES, parse_filter
from restante.identity.called import called
from restante.identity.projects import projects_of
from restante.identity.roles import Right, may
from restante.identity.sessions import SignedIn
from restante.inbox.triage.causes import GROUPS, list_groups
from restante.inbox.triage.causes import LOOKED_AT as SCAN_LIMIT
from restante.inbox.triage.job_list import list_jobs
from restante.inbox.triage.listing import COUNTED, list_quarantined
from restante.inbox.triage.trend import trends
from restante.inbox.triage.under_way import under_way
from restante.storage.transaction import Session

blueprint = Blueprint("quarantine", __name__)

PAGE_SIZE = 20
CAUSE_COUNT_CAP = 2_000
"""Where causes stand in a list each is counted to here; its own page and a dry run count on."""


@blueprint.get("/quarantine")
@permission_required(Right.QUARANTINE_READ)
def index(session: Session, who: SignedIn) -> Response:
    """The kinds of failure, the most frequent first, and what is being done about them."""
    admin = administrator(who)
    chosen = parse_filter(session, admin, request.args)
    jobs, _ = list_jobs(session, admin, limit=1)
    running = under_way(session, admin, chosen.filter)
    groups = list_groups(session, admin, chosen.filter, most=CAUSE_COUNT_CAP)
    acted = [one.job.actor_id for one in running] + [job.actor_id for job in jobs]
    return render_page(
        "quarantine/causes.html",
        session,
        who,
        here="quarantine",
        chosen=chosen,
        groups=groups,
        trends=trends(session, admin, chosen.filter, [group.failure_signature for group in groups]),
        counted=CAUSE_COUNT_CAP,
        looked_at=SCAN_LIMIT,
        most_causes=GROUPS,
        running=running,
        last_job=jobs[0] if jobs else None,
        names=called(session, admin.tenant_id, [*acted, *(group.recipient_id for group in groups)]),
        **_filter_choices(session, who),
    )


@blueprint.get("/quarantine/events")
@permission_required(Right.QUARANTINE_READ)
def events(session: Session, who: SignedIn) -> Response:
    """Event by event, the latest first."""
    return _render_events(session, who, cause=None)


@blueprint.get("/quarantine/causes/<signature>")
@permission_required(Right.QUARANTINE_READ)
def show_cause(session: Session, who: SignedIn, signature: str) -> Response:
    """One cause: how many, since when, and its events."""
    return _render_events(session, who, cause=signature)


def _render_events(session: Session, who: SignedIn, *, cause: str | None) -> Response:
    admin, asked = administrator(who), request.args.copy()
    group, running = None, []
    if cause is not None:
        asked["cause"] = cause
    chosen = parse_filter(session, admin, asked)
    if cause is not None:
        if chosen.faults:
            raise InvalidInput(join_errors(chosen.faults), there=f"/quarantine/causes/{cause}")
        groups = list_groups(session, admin, chosen.filter)
        if not groups:
            return _render_not_found(session, who)
        group = groups[0]
        running = [one for one in under_way(session, admin, chosen.filter) if one.many]
    told, token = list_quarantined(
        session, admin, chosen.filter, limit=PAGE_SIZE, token=request.args.get("page")
    )
    rows = [_parse_row(text) for text in told]
    return render_page(
        "quarantine/events.html",
        session,
        who,
        here="quarantine",
        chosen=chosen,
        group=group,
        counted=COUNTED,
        rows=rows,
        page_token=token,
        first=request.args.get("page") is None,
        running=running,
        names=called(
            session,
            admin.tenant_id,
            [*(row["recipient_id"] for row in rows), *(one.job.actor_id for one in running)],
        ),
        **_filter_choices(session, who),
    )


def _render_not_found(session: Session, who: SignedIn) -> Response:
    """Nothing lies there with that cause: it was, or it never was; that is the same from here."""
    return render_page("quarantine/no_matches.html", session, who, here="quarantine", status=404)


def _filter_choices(session: Session, who: SignedIn) -> dict[str, Any]:
    role, tenant_id = who.operator.role, who.operator.tenant_id
    return {
        "projects": sorted(projects_of(session, tenant_id)) if tenant_id else [],
        "reasons": REASON_LABELS,
        "hours": TIME_RANGES,
        "may_redrive": may(role, Right.EVENTS_REDRIVE),
        "may_discard": may(role, Right.EVENTS_DISCARD),
    }


def _parse_row(text: bytes) -> dict[str, Any]:
    event: dict[str, Any] = orjson.loads(text)
    at = event["quarantined_at"].removesuffix("Z")
    return {**event, "payload": None, "quarantined_at": datetime.fromisoformat(at)}
