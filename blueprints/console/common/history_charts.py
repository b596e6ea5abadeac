"""Prepare the charts of a tenant or an agent for the templates in `templates/console/charts/`.

The server renders each chart as a table, and `static/js/charts.js` draws that table with uPlot.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from operator import attrgetter, methodcaller

from flask import request
from markupsafe import Markup, escape
from sqlalchemy.orm import Session

from blueprints.console.common.filters import latency_range
from blueprints.console.common.forms import InvalidInput
from blueprints.console.common.user import current_user
from restante.accounts.projects import load_projects
from restante.reporting.inboxes.overviews import InboxOverview
from restante.reporting.stats import series as time_series
from restante.reporting.stats.counters import ActivityCounts


@dataclass(frozen=True, slots=True)
class Series:
    """A line of a chart, which is also a column of its table.

    Attributes:
        style: The name of the line's color and dash pattern in `charts.css`.
        values: One value for each point. None is a gap.
        summary: The value in the legend, if the chart has a `summary_label`.
    """

    label: str
    style: str
    values: Sequence[int | None]
    summary: int | None = None


@dataclass(frozen=True)
class Chart:
    """A chart with one y axis.

    Attributes:
        kind: `depth` and `count` are numbers of events, at the end of a step and during a step.
            `latency` is the number of a bucket of the latency histogram.
        summary_label: What the values in the legend are, such as "Total". A chart of samples
            has none, because its last sample would contradict the current counts beside it.
        empty_text: What the panel says if no series is shown.
    """

    title: str
    kind: str
    summary_label: str
    empty_text: str
    all_series: Sequence[Series]

    @cached_property
    def series(self) -> list[Series]:
        """The series that are shown. A number of events that is always zero is left out."""
        blank = {None} if self.kind == "latency" else {None, 0}
        return [series for series in self.all_series if set(series.values) - blank]

    def format(self, value: int | None) -> str:
        """Format one of the chart's values."""
        if self.kind == "latency":
            return latency_range(value)
        return "\N{EN DASH}" if value is None else f"{value:,}"

    def render_cell(self, value: int | None) -> str:
        """Return a table cell. A latency's text is a range, so its bucket is added for the plot."""
        if value is None or self.kind != "latency":
            return f"<td>{self.format(value)}</td>"
        return f'<td data-value="{value}">{escape(self.format(value))}</td>'


@dataclass(frozen=True, slots=True, kw_only=True)
class ChartSet:
    """The charts of a page.

    Attributes:
        query: The `range` and `project` that the URL selects. Either may be None.
        projects: The slugs of the projects to choose from.
    """

    scope: time_series.HistoryScope
    query: Mapping[str, str | None]
    projects: Sequence[str]
    range_name: str
    points: Sequence[time_series.ChartPoint]
    charts: Mapping[str, Chart]

    ranges = time_series.RANGES

    @property
    def time_range(self) -> time_series.TimeRange:
        """The range that is shown."""
        return time_series.RANGES[self.range_name]

    def render_rows(self, name: str) -> Markup:
        """Return a chart's table rows, newest first. A page has hundreds, so they are kept short."""
        chart = self.charts[name]
        rows = [
            f"<tr><th>{point.at.day} {point.at:%b %H:%M}</th>{''.join(map(chart.render_cell, values))}</tr>"
            for point, *values in zip(self.points, *(s.values for s in chart.series), strict=True)
        ]
        return Markup("".join(reversed(rows)))  # noqa: S704 - The rows have only times and numbers.


def load_charts(
    session: Session, inbox: InboxOverview | None = None, *, filtered: bool = True
) -> ChartSet:
    """Load the charts of an inbox, or else of the tenant.

    Args:
        session: The request's database session.
        inbox: The inbox to chart.
        filtered: Whether the query parameters `range` and `project` apply.

    Raises:
        InvalidInput: The range or the project does not exist.
    """
    admin = current_user.admin
    projects = load_projects(session, admin.tenant_id) if filtered else {}
    range_name = _read_choice("range", list(time_series.RANGES)) if filtered else None
    slug = _read_choice("project", sorted(projects)) if filtered else None
    query = {"range": range_name, "project": slug}
    scope = time_series.HistoryScope(
        inbox.agent if inbox else None, projects[slug].id if slug else None
    )
    range_name = range_name or time_series.choose_range(session, admin, scope)
    points = time_series.load_series(session, admin, time_series.RANGES[range_name], scope)
    return ChartSet(
        scope=scope,
        query=query,
        projects=sorted(projects),
        range_name=range_name,
        points=points,
        charts=build_charts(points),
    )


def build_charts(points: Sequence[time_series.ChartPoint]) -> dict[str, Chart]:
    """Return all charts by name. `latency` is empty for an inbox, which has no histogram."""
    total = time_series.sum_counts(points)

    def sampled(label: str, style: str, attribute: str) -> Series:
        read = attrgetter(attribute)
        return Series(label, style, [read(p.sample) if p.sample else None for p in points])

    def counted(label: str, style: str, read: Callable[[ActivityCounts], int | None]) -> Series:
        values = [read(p.counts) if p.counts else None for p in points]
        return Series(label, style, values, read(total))

    depth = [
        sampled("Pending", "pending", "depth.pending"),
        sampled("In progress", "claimed", "depth.claimed"),
        sampled("Scheduled", "scheduled", "depth.scheduled"),
        sampled("Quarantined", "quarantined", "depth.quarantined"),
    ]
    throughput = [
        counted("Arrived", "pending", attrgetter("arrived")),
        counted("Completed", "completed", attrgetter("completed")),
    ]
    failures = [
        counted("Failed attempts", "claimed", attrgetter("failed_attempts")),
        counted("Expired leases", "scheduled", attrgetter("lease_expirations")),
        counted("Callback errors", "webhook", attrgetter("webhook_errors")),
        counted("Quarantined", "quarantined", attrgetter("newly_quarantined")),
        counted("Expired events", "pending", attrgetter("expired")),
    ]
    latency = [
        counted(f"p{percent}", f"p{percent}", methodcaller("find_latency_bucket", percent))
        for percent in (50, 95, 99)
    ]
    return {
        "depth": Chart("Inbox depth", "depth", "", "No sample found open events", depth),
        "throughput": Chart(
            "Arrivals and completions", "count", "Total", "No arrivals or completions", throughput
        ),
        "failures": Chart("Failures", "count", "Total", "No failures", failures),
        "latency": Chart("End-to-end latency", "latency", "Overall", "No completions", latency),
    }


def _read_choice(name: str, choices: Sequence[str]) -> str | None:
    """Return a query parameter, or None if it is missing. Raise InvalidInput if it is no choice."""
    value = request.args.get(name) or None
    if value is not None and value not in choices:
        message = f"{name.capitalize()}: Choose one of the listed options, or remove the filter."
        raise InvalidInput(message, back_url=request.path)
    return value
