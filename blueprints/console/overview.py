"""The overview page: alerts, current totals and history charts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from flask import Blueprint, Response, request, url_for

from blueprints.console.access.callback_urls import callback_host
from blueprints.console.charts import Chart, build_chart, sparkline, x_position
from blueprints.console.guard import login_required
from blueprints.console.layout import load_badges, render_page
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.operators import Administrator
from restante.inbox.publishing.reachability import POLLING_WINDOW
from restante.lifecycle import Status
from restante.permissions.roles import Permission
from restante.quarantine.listing import COUNT_CAP
from restante.reporting.alerts import (
    MAX_INBOXES,
    MAX_PRODUCERS,
    Alerts,
    find_growing_inboxes,
    load_alerts,
)
from restante.reporting.alerts import MAX_NEARLY_FULL as NEARLY_FULL_COUNT_CAP
from restante.reporting.assignments import COUNT_CAP as UNROUTABLE_COUNT_CAP
from restante.reporting.checklist import load_checklist
from restante.reporting.inboxes import INBOX_COUNT_CAP
from restante.stats.series import (
    RANGES,
    ChartPoint,
    TimeRange,
    count_last_hour,
    load_series,
    percentile_ms,
)
from restante.stats.tenant_history import LATENCY_BUCKETS_MS
from restante.storage.transaction import Session
from restante.webhooks.callbacks import COUNT_CAP as CALLBACK_COUNT_CAP
from restante.webhooks.callbacks import Callback, count_callbacks, list_for_review
from restante.webhooks.callbacks import Status as CallbackStatus

blueprint = Blueprint("overview", __name__)

DEFAULT_RANGE = "24h"
MAX_CALLBACKS_NAMED = 3
"""The number of callbacks awaiting approval that are listed, oldest first."""
MAX_ALERTS = 7
UNKNOWN = "\N{EN DASH}"
TIME_LABELS = 5
"""The number of labels on a chart's time axis."""


@blueprint.get("/overview")
@login_required()
def index(session: Session) -> Response:
    """Show the tenant's overview. Redirect platform administrators to the platform page."""
    if not current_user.can(Permission.EVENTS_READ):
        return redirect(url_for("console.platform.index"))
    admin = current_user.admin
    summary = load_alerts(session, admin)
    range_name = request.args.get("range", "")
    range_name = range_name if range_name in RANGES else DEFAULT_RANGE
    growth = find_growing_inboxes(session, summary.inboxes)
    layout_context, show_all = load_badges(session, COUNT_CAP), request.args.get("needs") == "all"
    counts = {name: badge.count for name, badge in layout_context["badges"].items()}
    alerts, left_out = build_alerts(
        summary,
        growing=growth,
        unroutable=counts["assignments"],
        suspended=count_callbacks(session, admin, CallbackStatus.SUSPENDED),
        to_approve=counts["callbacks"],
        limit=None if show_all else MAX_ALERTS,
    )
    spike = layout_context["spike"]
    points = load_series(session, admin, RANGES[range_name])
    hour = count_last_hour(session, admin)
    latencies_ms = [percentile_ms(hour.delivered, share) for share in (0.5, 0.95)]
    return render_page(
        "overview.html",
        session,
        section="overview",
        badges=layout_context,
        checklist=load_checklist(session, admin),
        show_all=show_all,
        summary=summary,
        alerts=alerts,
        left_out=left_out,
        growing=growth,
        pending_callbacks=_callbacks_awaiting_approval(session, admin)
        if counts["callbacks"]
        else (),
        host_of=callback_host,
        count_caps={
            "unroutable": UNROUTABLE_COUNT_CAP,
            "callbacks": CALLBACK_COUNT_CAP,
            "filling": NEARLY_FULL_COUNT_CAP,
            "producers": MAX_PRODUCERS,
        },
        pending=_format_total(summary, Status.PENDING),
        claimed=_format_total(summary, Status.CLAIMED),
        scheduled=_format_total(summary, Status.SCHEDULED),
        scan_limit=MAX_INBOXES,
        count_cap=COUNT_CAP,
        inbox_count_cap=INBOX_COUNT_CAP,
        polling_window=POLLING_WINDOW,
        ranges=RANGES,
        range_name=range_name,
        default_range=DEFAULT_RANGE,
        day=timedelta(days=1),
        history=build_history_charts(
            points, RANGES[range_name], spike_since=None if spike is None else spike.since
        ),
        rows=points[::-1],
        as_table=request.args.get("view") == "table",
        leases_ended=hour.lease_expirations,
        delivery=[format_bucket(None if share is None else share / 1000) for share in latencies_ms],
        format_bucket=format_bucket,
        format_seconds=format_seconds,
        format_rate=format_rate,
    )


def _callbacks_awaiting_approval(session: Session, admin: Administrator) -> Sequence[Callback]:
    status = CallbackStatus.PENDING_APPROVAL
    return list_for_review(session, admin, limit=MAX_CALLBACKS_NAMED, status=status).callbacks


def _format_total(summary: Alerts, status: Status) -> str:
    """Format the number of events in a state, such as `10,095+` if a count hit its cap."""
    number, capped = summary.total(status)
    return f"{number:,}{'+' if capped else ''}"


class Alert(NamedTuple):
    """One alert. The template chooses the wording by `kind`."""

    kind: str
    subject: Any


def build_alerts(
    summary: Alerts,
    *,
    growing: Mapping[str, int],
    unroutable: int,
    suspended: int,
    to_approve: int,
    limit: int | None = MAX_ALERTS,
) -> tuple[list[Alert], int]:
    """Return up to `limit` alerts, most severe first, and the number of alerts left out."""
    growing_inboxes = [inbox for inbox in summary.inboxes if inbox.agent.public_id in growing]
    growing_inboxes.sort(key=lambda inbox: -growing[inbox.agent.public_id])
    alerts = [Alert("cause", cause) for cause in summary.causes]
    others = {
        "causes": summary.more_causes,
        "stopped_jobs": summary.stopped_jobs,
        "filling": summary.nearly_full,
        "failing_webhooks": summary.webhooks.failing,
        "refusing_sources": summary.refusing_sources,
        "paused_schedules": summary.paused_schedules,
        "growing": growing_inboxes,
        "untaken": summary.stalled,
        "unroutable": unroutable,
        "unread": summary.unread,
        "away": summary.away,
        "suspended": suspended,
        "failed_challenges": summary.webhooks.challenge_failed,
        "to_approve": to_approve,
        "paused": summary.paused,
        "disabled": summary.disabled,
    }
    alerts += [Alert(kind, subject) for kind, subject in others.items() if subject]
    visible = alerts[:limit]
    return visible, len(alerts) - len(visible)


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryCharts:
    """The charts of a tenant's history.

    Attributes:
        sparklines: An SVG path for each figure.
        spike_x: Where the current quarantine spike began, from 0 to 1000.
        time_labels: Evenly spaced times for the axis.

    """

    throughput: Chart
    latency: Chart
    sparklines: dict[str, str]
    spike_x: int | None
    time_labels: Sequence[datetime]
    points: Sequence[ChartPoint]


def build_history_charts(
    points: Sequence[ChartPoint], time_range: TimeRange, *, spike_since: datetime | None
) -> HistoryCharts:
    """Build the charts for a time range. `spike_since` is the start of the quarantine spike."""
    start = points[0].at
    in_range = spike_since is not None and spike_since >= start
    share = (
        (spike_since - start) / time_range.length if spike_since is not None and in_range else 0.0
    )
    return HistoryCharts(
        throughput=build_chart(
            (
                ("Arrivals", [point.arrivals for point in points]),
                ("Completions", [point.completions for point in points]),
            ),
            lane=[point.newly_quarantined for point in points],
        ),
        latency=build_chart(
            (
                ("p50", [_to_seconds(point.p50_ms) for point in points]),
                ("p95", [_to_seconds(point.p95_ms) for point in points]),
                ("p99", [_to_seconds(point.p99_ms) for point in points]),
            ),
            logarithmic=True,
        ),
        sparklines={
            "pending": sparkline([point.pending for point in points]),
            "oldest": sparkline([point.oldest_pending_seconds for point in points]),
            "claimed": sparkline([point.claimed for point in points]),
            "quarantined": sparkline([point.quarantined for point in points]),
            "leases": sparkline([point.lease_expirations for point in points], bars=True),
            "delivery": sparkline([_to_seconds(point.p50_ms) for point in points]),
        },
        spike_x=x_position(share) if in_range else None,
        time_labels=[
            start + time_range.length * number / (TIME_LABELS - 1) for number in range(TIME_LABELS)
        ],
        points=points,
    )


def format_seconds(seconds: float | None) -> str:
    """Format seconds with two significant digits, such as `1.8 s` or `3.2 min`."""
    if seconds is None:
        return UNKNOWN
    for size, unit in ((86_400, "d"), (3_600, "h"), (60, "min")):
        if seconds >= 2 * size:
            return f"{_two_digits(seconds / size)}\N{NO-BREAK SPACE}{unit}"
    if seconds < 1:
        return f"{seconds * 1000:.0f}\N{NO-BREAK SPACE}ms"
    return f"{_two_digits(seconds)}\N{NO-BREAK SPACE}s"


def format_bucket(seconds: float | None) -> str:
    """Format a histogram bucket as its upper bound, or as the lower bound of the last bucket."""
    if seconds is None:
        return UNKNOWN
    longest = LATENCY_BUCKETS_MS[-1] / 1000
    if seconds > longest:
        return f">\N{NO-BREAK SPACE}{format_seconds(longest)}"
    return f"\N{LESS-THAN OR EQUAL TO}\N{NO-BREAK SPACE}{format_seconds(seconds)}"


def format_rate(number: float | None) -> str:
    """Format a rate per minute."""
    if number is None:
        return UNKNOWN
    return f"{number:,.0f}" if number >= 10 else _two_digits(number)


def _two_digits(number: float) -> str:
    return f"{number:.0f}" if number >= 10 or number == int(number) else f"{number:.1f}"


def _to_seconds(milliseconds: float | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000
