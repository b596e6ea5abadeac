"""The overview page: alerts, current totals and history charts."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from flask import Blueprint, flash, g, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session

from blueprints.console.common import current_user, login_required, permission_required
from blueprints.console.common.history_charts import ChartSet, load_charts
from blueprints.console.common.layout import load_badges
from blueprints.console.common.user import is_local_demo
from restante.callbacks.callbacks import COUNT_CAP as CALLBACK_COUNT_CAP
from restante.coordination.assignment_listing import COUNT_CAP as UNROUTABLE_COUNT_CAP
from restante.lifecycle import Status
from restante.permissions.roles import Permission
from restante.reporting.alerts.alerts import (
    MAX_INBOXES,
    MAX_PRODUCERS,
    Alerts,
    load_alerts,
)
from restante.reporting.alerts.alerts import MAX_NEARLY_FULL as NEARLY_FULL_COUNT_CAP
from restante.reporting.alerts.attention import build_alerts, limit_alerts
from restante.reporting.checklist import load_checklist
from restante.reporting.inboxes.overviews import INBOX_COUNT_CAP
from restante.reporting.stats.depths import EMPTY, sum_depths
from restante.reporting.stats.series import read_slots, sum_counts
from restante.reporting.stats.slots import MINUTE
from restante.storage.clock import database_now
from restante_server.demo.sample_accounts import is_demo_member
from restante_server.demo.sample_process import SampleProcess
from restante_server.extensions import app_state

blueprint = Blueprint("overview", __name__)

MAX_CALLBACKS_NAMED = 3
"""The number of callbacks awaiting approval that are listed, oldest first."""
MAX_ALERTS = 6
"""With more rows, the depth chart would not fit on the first screen of a laptop."""


@blueprint.get("/overview")
@login_required
def index(session: Session) -> ResponseReturnValue:
    """Show the tenant's overview. Redirect platform administrators to the platform page."""
    if not current_user.can(Permission.EVENTS_READ):
        return redirect(url_for("console.platform.index"), 303)
    admin = current_user.admin
    history, now = load_charts(session), database_now(session)
    g.badges = load_badges(session)
    badges, show_all = g.badges["badges"], request.args.get("needs") == "all"
    summary = load_alerts(session, admin, unroutable=badges["assignments"].count)
    all_alerts = build_alerts(summary, open_questions=badges["questions"].count)
    alerts = all_alerts if show_all else limit_alerts(all_alerts, MAX_ALERTS)
    return render_template(
        "console/overview.html",
        checklist=load_checklist(session, admin),
        samples=_find_samples(session),
        show_all=show_all,
        summary=summary,
        alerts=alerts,
        left_out=len(all_alerts) - len(alerts),
        growing=summary.growth,
        pending_callbacks=summary.to_approve[:MAX_CALLBACKS_NAMED],
        count_caps={
            "unroutable": UNROUTABLE_COUNT_CAP,
            "callbacks": CALLBACK_COUNT_CAP,
            "filling": NEARLY_FULL_COUNT_CAP,
            "producers": MAX_PRODUCERS,
        },
        figures=_load_figures(session, summary, history, now),
        scan_limit=MAX_INBOXES,
        inbox_count_cap=INBOX_COUNT_CAP,
        day=timedelta(days=1),
        history=history,
    )


@blueprint.post("/overview/sample-data")
@permission_required(Permission.AGENTS_WRITE)
def load_samples(session: Session) -> ResponseReturnValue:
    """Start the demo's sample agents. On any other server, do nothing."""
    if samples := _find_samples(session):
        samples.load(session, current_user.admin, current_user.member)
        flash("The sample agents are starting. Their events appear here in a few seconds.")
    return redirect(url_for(".index"), 303)


def _find_samples(session: Session) -> SampleProcess | None:
    """Return the sample agents' process, or None if the current user may not start it."""
    may_start = (
        is_local_demo()
        and current_user.can(Permission.GRANTS_WRITE)
        and is_demo_member(session, current_user.member)
    )
    return app_state().sample_process if may_start else None


def _load_figures(
    session: Session, summary: Alerts, history: ChartSet, now: datetime
) -> dict[str, Any]:
    """Return the values of the six figures."""
    admin, scope = current_user.admin, history.scope
    hour = sum_counts(read_slots(session, admin, scope, MINUTE, now - timedelta(hours=1)))
    statuses = (Status.PENDING, Status.CLAIMED, Status.SCHEDULED, Status.QUARANTINED)
    depth = sum_depths(
        inbox.projects.get(scope.project_id, EMPTY) if scope.project_id else inbox.total
        for inbox in summary.depths
    )
    counts = {status: f"{getattr(depth, status):,}" for status in statuses}
    return {"counts": counts, "oldest_at": depth.oldest_at, "hour": hour}
