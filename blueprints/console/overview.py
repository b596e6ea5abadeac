"""The overview: what needs somebody first, each with its next step, how much there is, and since when."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from flask import Blueprint, Response, request

from blueprints.console.access.callbacks import callback_host
from blueprints.console.charts import Chart, build_chart, sparkline, x_position
from blueprints.console.guard import permission_required
from blueprints.console.layout import administrator, load_badges, render_page
from blueprints.console.responses import redirect
from restante.coordination.assignment_list import COUNTED as UNROUTABLE_COUNT_CAP
from restante.identity.administrators import Administrator
from restante.identity.roles import Right, may
from restante.identity.sessions import SignedIn
from restante.inbox.attention import INBOXES, Attention, attention
from restante.inbox.filling import COUNTED as NEARLY_FULL_COUNT_CAP
from restante.inbox.growth import growing
from restante.inbox.inbox_list import MOST
from restante.inbox.lifecycle import Status
from restante.inbox.reachability import POLLS
from restante.inbox.triage.listing import COUNTED
from restante.sampling.series import RANGES, Point, Range, last_hour, percentile_ms, series
from restante.sampling.tally import CLASSES_MS
from restante.storage.transaction import Session
from restante.webhooks.callbacks import Callback
from restante.webhooks.reviewing import COUNTED as CALLBACK_COUNT_CAP
from restante.webhooks.reviewing import count_callbacks, list_for_review
from restante.webhooks.states import Status as CallbackStatus

blueprint = Blueprint("overview", __name__)

DEFAULT_RANGE = "24h"
MAX_CALLBACKS_NAMED = 3
"""Of the callbacks that wait for approval, the oldest."""
MAX_ALERTS = 7
UNKNOWN = "\N{EN DASH}"
TIME_LABELS = 5
"""Times below a chart."""


@blueprint.get("/overview")
@permission_required()
def index(session: Session, who: SignedIn) -> Response:
    """Of the operator's tenant. Here everybody comes first: who is the platform's goes on to what is his."""
    if not may(who.operator.role, Right.EVENTS_READ):
        return redirect("/platform")
    admin = administrator(who)
    found = attention(session, admin)
    chosen = request.args.get("range", "")
    chosen = chosen if chosen in RANGES else DEFAULT_RANGE
    risen = growing(session, found.inboxes)
    acting, every = load_badges(session, who, COUNTED), request.args.get("needs") == "all"
    numbers = {name: one.count for name, one in acting["numbers"].items()}
    lines, left_out = build_alerts(
        found,
        growing=risen,
        unroutable=numbers["assignments"],
        suspended=count_callbacks(session, admin, CallbackStatus.SUSPENDED),
        to_approve=numbers["callbacks"],
        most=None if every else MAX_ALERTS,
    )
    burning = acting["fire"]
    points = series(session, admin, RANGES[chosen])
    hour = last_hour(session, admin)
    shares = [percentile_ms(hour.delivered, share) for share in (0.5, 0.95)]
    return render_page(
        "overview.html",
        session,
        who,
        here="overview",
        acting=acting,
        every=every,
        attention=found,
        needs=lines,
        left_out=left_out,
        growing=risen,
        asking=_callbacks_awaiting_approval(session, admin) if numbers["callbacks"] else (),
        host_of=callback_host,
        most_of={
            "unroutable": UNROUTABLE_COUNT_CAP,
            "callbacks": CALLBACK_COUNT_CAP,
            "filling": NEARLY_FULL_COUNT_CAP,
        },
        pending=_format_total(found, Status.PENDING),
        claimed=_format_total(found, Status.CLAIMED),
        scheduled=_format_total(found, Status.SCHEDULED),
        looked_at=INBOXES,
        counted=COUNTED,
        most=MOST,
        polls=POLLS,
        ranges=RANGES,
        chosen=chosen,
        usual=DEFAULT_RANGE,
        day=timedelta(days=1),
        history=build_history_charts(
            points, RANGES[chosen], since=None if burning is None else burning.since
        ),
        rows=points[::-1],
        as_table=request.args.get("view") == "table",
        leases_ended=hour.lease_expirations,
        delivery=[format_bucket(None if share is None else share / 1000) for share in shares],
        within=format_bucket,
        short=format_seconds,
        rate=format_rate,
    )


def _callbacks_awaiting_approval(session: Session, admin: Administrator) -> Sequence[Callback]:
    waits = CallbackStatus.PENDING_APPROVAL
    return list_for_review(session, admin, limit=MAX_CALLBACKS_NAMED, status=waits).callbacks


def _format_total(found: Attention, status: Status) -> str:
    """`10,095+`, where one of the inboxes has more than is counted of one."""
    number, capped = found.total(status)
    return f"{number:,}{'+' if capped else ''}"


class Alert(NamedTuple):
    """A line: which kind, by which its words are chosen (templates/console/_alerts.html), and of what."""

    kind: str
    what: Any


def build_alerts(
    found: Attention,
    *,
    growing: Mapping[str, int],
    unroutable: int,
    suspended: int,
    to_approve: int,
    most: int | None = MAX_ALERTS,
) -> tuple[list[Alert], int]:
    """The lines, at most so many, and how many more there would be."""
    risen = [line for line in found.inboxes if line.agent.public_id in growing]
    risen.sort(key=lambda line: -growing[line.agent.public_id])
    lines = [Alert("cause", cause) for cause in found.causes]
    others = {
        "causes": found.more_causes,
        "filling": found.filling,
        "growing": risen,
        "untaken": found.untaken,
        "unroutable": unroutable,
        "unread": found.unread,
        "away": found.away,
        "suspended": suspended,
        "to_approve": to_approve,
        "paused": found.paused,
        "disabled": found.disabled,
    }
    lines += [Alert(kind, what) for kind, what in others.items() if what]
    shown = lines[:most]
    return shown, len(lines) - len(shown)


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryCharts:
    """`sparks`: by figure; `burns`: where the fire began, of 1000; `hours`: instants below, evenly apart."""

    mail: Chart
    latency: Chart
    sparks: dict[str, str]
    burns: int | None
    hours: Sequence[datetime]
    points: Sequence[Point]


def build_history_charts(
    points: Sequence[Point], wanted: Range, *, since: datetime | None
) -> HistoryCharts:
    """`since`: when the present fire began, if there is one."""
    first = points[0].at
    within = since is not None and since >= first
    share = (since - first) / wanted.length if since is not None and within else 0.0
    return HistoryCharts(
        mail=build_chart(
            (
                ("Arrivals", [point.arrivals for point in points]),
                ("Completions", [point.completions for point in points]),
            ),
            lane=[point.quarantinings for point in points],
        ),
        latency=build_chart(
            (
                ("p50", [_to_seconds(point.p50_ms) for point in points]),
                ("p95", [_to_seconds(point.p95_ms) for point in points]),
                ("p99", [_to_seconds(point.p99_ms) for point in points]),
            ),
            logarithmic=True,
        ),
        sparks={
            "pending": sparkline([point.pending for point in points]),
            "oldest": sparkline([point.oldest_pending_seconds for point in points]),
            "claimed": sparkline([point.claimed for point in points]),
            "quarantined": sparkline([point.quarantined for point in points]),
            "leases": sparkline([point.lease_expirations for point in points], bars=True),
            "delivery": sparkline([_to_seconds(point.p50_ms) for point in points]),
        },
        burns=x_position(share) if within else None,
        hours=[first + wanted.length * number / (TIME_LABELS - 1) for number in range(TIME_LABELS)],
        points=points,
    )


def format_seconds(seconds: float | None) -> str:
    """`1.8 s`, `41 s`, `3.2 min`: two digits that count."""
    if seconds is None:
        return UNKNOWN
    for size, unit in ((86_400, "d"), (3_600, "h"), (60, "min")):
        if seconds >= 2 * size:
            return f"{_two_digits(seconds / size)}\N{NO-BREAK SPACE}{unit}"
    if seconds < 1:
        return f"{seconds * 1000:.0f}\N{NO-BREAK SPACE}ms"
    return f"{_two_digits(seconds)}\N{NO-BREAK SPACE}s"


def format_bucket(seconds: float | None) -> str:
    """What lengths of a class are not above, all that a histogram knows of them; or what they are above."""
    if seconds is None:
        return UNKNOWN
    longest = CLASSES_MS[-1] / 1000
    if seconds > longest:
        return f">\N{NO-BREAK SPACE}{format_seconds(longest)}"
    return f"\N{LESS-THAN OR EQUAL TO}\N{NO-BREAK SPACE}{format_seconds(seconds)}"


def format_rate(number: float | None) -> str:
    """A number a minute."""
    if number is None:
        return UNKNOWN
    return f"{number:,.0f}" if number >= 10 else _two_digits(number)


def _two_digits(number: float) -> str:
    return f"{number:.0f}" if number >= 10 or number == int(number) else f"{number:.1f}"


def _to_seconds(milliseconds: float | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000
