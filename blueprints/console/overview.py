"""The overview page: alerts, current totals, reported cost and history charts."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from flask import Blueprint, flash, g, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session

from blueprints.console.common import current_user, login_required, permission_required
from blueprints.console.common.history_charts import ChartSet, load_charts
from blueprints.console.common.layout import load_badges
from blueprints.console.common.user import is_local_demo
from restante.accounts.names import display_names
from restante.callbacks.callbacks import COUNT_CAP as CALLBACK_COUNT_CAP
from restante.coordination.assignment_listing import COUNT_CAP as UNROUTABLE_COUNT_CAP
from restante.lifecycle import Status
from restante.permissions.roles import Permission
from restante.quarantine.causes import MAX_GROUPS
from restante.reporting.alerts.alert import TenantState
from restante.reporting.alerts.attention import limit_alerts, load_alerts
from restante.reporting.alerts.inbox_rules import dismiss_dropped, list_named_inboxes
from restante.reporting.alerts.rules import MAX_ITEMS
from restante.reporting.checklist import load_checklist
from restante.reporting.inboxes.waiting_work import rank_waiting_work
from restante.reporting.stats.depths import EMPTY, measure_tenant, sum_depths
from restante.reporting.stats.series import read_slots, sum_counts
from restante.reporting.stats.slots import MINUTE
from restante.reporting.stats.usage import load_usage
from restante.sources.counts import dismiss_refusals
from restante.storage.clock import database_now
from restante_server.demo.sample_accounts import is_demo_member
from restante_server.demo.sample_process import SampleProcess
from restante_server.extensions import app_state

blueprint = Blueprint("overview", __name__)

MAX_WAITING, MAX_WAITING_IN_FULL = 8, 100
"""The agents under "Waiting work" and "Cost and tokens", normally and when all are shown."""
MAX_NAMES, MAX_NAMES_IN_FULL = 5, 50
"""The agents that a row names, normally and when all alerts are shown."""
MAX_ALERTS = 8
"""More rows would not fit on the first screen of a laptop."""


@blueprint.get("/overview")
@login_required
def index(session: Session) -> ResponseReturnValue:
    """Show the tenant's overview. Redirect other roles to their own first page."""
    if not current_user.can(Permission.EVENTS_READ):
        home = "questions" if current_user.can(Permission.QUESTIONS_ANSWER) else "platform"
        return redirect(url_for(f"console.{home}.index"), 303)
    admin = current_user.admin
    history, now = load_charts(session), database_now(session)
    g.badges = load_badges(session)
    badges, show_all = g.badges["badges"], request.args.get("needs") == "all"
    depths = measure_tenant(session, admin.tenant_id)
    tenant = TenantState(session, admin, now, depths, unroutable=badges["assignments"].count)
    all_alerts = load_alerts(tenant, open_questions=badges["questions"].count)
    alerts = all_alerts if show_all else limit_alerts(all_alerts, MAX_ALERTS)
    name_limit = MAX_NAMES_IN_FULL if show_all else MAX_NAMES
    limit = MAX_WAITING_IN_FULL if show_all else MAX_WAITING
    waiting_ids = rank_waiting_work(tenant.inboxes, tenant.backlogs, limit=limit)
    diagnoses = tenant.diagnose({*waiting_ids, *list_named_inboxes(alerts, per_row=name_limit)})
    return render_template(
        "console/overview.html",
        checklist=load_checklist(session, admin),
        samples=_find_samples(session),
        show_all=show_all,
        alerts=alerts,
        left_out=len(all_alerts) - len(alerts),
        name_limit=name_limit,
        diagnoses=diagnoses,
        waiting=[diagnoses[agent_id] for agent_id in waiting_ids],
        waiting_count=len(tenant.backlogs),
        is_healthy=all(backlog.is_healthy(now) for backlog in tenant.backlogs.values()),
        causes=tenant.causes,
        agent_names=display_names(
            session, admin.tenant_id, (c.recipient_id for c in tenant.causes)
        ),
        count_caps={
            "unroutable": UNROUTABLE_COUNT_CAP,
            "callbacks": CALLBACK_COUNT_CAP,
            "items_loaded": MAX_ITEMS,
            "causes": MAX_GROUPS,
        },
        figures=_load_figures(tenant, history),
        usage=load_usage(
            session,
            admin,
            history.points,
            span_seconds=history.time_range.span_seconds,
            project_id=history.scope.project_id,
            limit=limit,
        ),
        inbox_count=len(depths),
        day=timedelta(days=1),
        history=history,
    )


@blueprint.post("/overview/expired-events/dismiss")
@permission_required(Permission.EVENTS_DISCARD)
def dismiss_expired_events(session: Session) -> ResponseReturnValue:
    """Dismiss the alert about expired events."""
    admin = current_user.admin
    depths = measure_tenant(session, admin.tenant_id)
    tenant = TenantState(session, admin, database_now(session), depths, unroutable=0)
    dismiss_dropped(tenant, request.form.get("ids", "").split())
    flash("Dismissed the alert. It returns if events expire for an hour while none completes.")
    return redirect(url_for(".index"), 303)


@blueprint.post("/overview/refused-deliveries/dismiss")
@permission_required(Permission.EVENTS_DISCARD)
def dismiss_refused_deliveries(session: Session) -> ResponseReturnValue:
    """Dismiss the alert about the deliveries that sources have refused."""
    dismiss_refusals(session, current_user.admin, request.form.get("ids", "").split())
    flash("Dismissed the alert. It returns if a source refuses every delivery for an hour.")
    return redirect(url_for(".index"), 303)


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


def _load_figures(tenant: TenantState, history: ChartSet) -> dict[str, Any]:
    """Return the values of the six figures."""
    scope, since = history.scope, tenant.now - timedelta(hours=1)
    hour = sum_counts(read_slots(tenant.session, tenant.admin, scope, MINUTE, since))
    statuses = (Status.PENDING, Status.CLAIMED, Status.SCHEDULED, Status.QUARANTINED)
    depth = sum_depths(
        inbox.projects.get(scope.project_id, EMPTY) if scope.project_id else inbox.total
        for inbox in tenant.depths
    )
    counts = {status: f"{getattr(depth, status):,}" for status in statuses}
    queues = [
        queue
        for backlog in tenant.backlogs.values()
        for queue in backlog.retries
        if scope.project_id in (None, queue.project_id)
    ]
    retries = f"{sum(queue.events for queue in queues):,}"
    if any(queue.is_capped for queue in queues):
        retries += "+"
    return {"counts": counts, "retries": retries, "oldest_at": depth.oldest_at, "hour": hour}
