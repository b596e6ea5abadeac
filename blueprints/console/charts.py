"""Scales, ticks and paths for SVG charts that are rendered on the server."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

WIDTH = 1000
"""The width of the drawing, which is stretched to fit the page. Heights are in pixels."""
HEIGHT = 150
LANE_HEIGHT = 26
TOP_MARGIN = 8
Values = Sequence[float | None]


@dataclass(frozen=True, slots=True)
class ChartLine:
    """A line's name, its SVG path with gaps for unknown values, and its latest known value."""

    name: str
    path: str
    last: float | None


@dataclass(frozen=True, slots=True)
class Tick:
    """A value on the y axis and its position."""

    value: float
    y: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Chart:
    """A line chart. `lane` is the path of a row of bars below it, with its own maximum."""

    lines: Sequence[ChartLine]
    ticks: Sequence[Tick]
    lane: str = ""
    lane_max: float = 0

    @property
    def empty(self) -> bool:
        """Whether no line has a known value."""
        return all(line.last is None for line in self.lines)


def build_chart(
    series: Sequence[tuple[str, Values]], *, lane: Values = (), logarithmic: bool = False
) -> Chart:
    """Plot named series on one scale: linear from 0, or logarithmic over whole decades."""
    known = [value for _, values in series for value in values if value is not None]
    if logarithmic:
        positive = [value for value in known if value > 0]
        low = math.floor(math.log10(min(positive, default=1)))
        high = max(math.ceil(math.log10(max(positive, default=10))), low + 1)
        ticks = [10.0**power for power in range(low, high + 1)]

        def scale(value: float) -> float:
            return (math.log10(max(value, 10.0**low)) - low) / (high - low)

    else:
        step, maximum = _choose_scale(max(known, default=0))
        ticks = [step * number for number in range(round(maximum / step) + 1)]

        def scale(value: float) -> float:
            return value / maximum

    def height(value: float) -> float:
        return TOP_MARGIN + (HEIGHT - TOP_MARGIN) * (1 - scale(value))

    lines = [
        ChartLine(name, line_path(values, height), _last_value(values)) for name, values in series
    ]
    axis = [Tick(value, round(height(value), 1)) for value in ticks]
    lane_max = max((value or 0 for value in lane), default=0)
    bars = _bar_path(lane, lane_max, LANE_HEIGHT, HEIGHT + 6) if lane_max else ""
    return Chart(lines=lines, ticks=axis, lane=bars, lane_max=lane_max)


def sparkline(values: Values, *, bars: bool = False) -> str:
    """Return the SVG path of a line or of bars, 20 pixels high."""
    known = [value for value in values if value is not None]
    low, high = min(known, default=0), max(known, default=0)
    if bars:
        return _bar_path(values, high, 18, 1) if high else ""
    low = 0 if low < high / 2 else low * 0.9
    if high <= low:
        return line_path(values, lambda _: 17)
    return line_path(values, lambda value: 2 + 16 * (1 - (value - low) / (high - low)))


def line_path(values: Values, height: Callable[[float], float]) -> str:
    """Return an SVG path through evenly spaced values, with a gap for each None."""
    step = WIDTH / max(len(values) - 1, 1)
    parts, pen_down = [], False
    for number, value in enumerate(values):
        if value is None:
            pen_down = False
            continue
        point = f"{number * step:.0f} {height(value):.1f}"
        # `h0` draws an isolated point as a dot: a line of zero length with round caps.
        parts.append(f"L{point}" if pen_down else f"M{point}h0")
        pen_down = True
    return "".join(parts)


def x_position(share: float) -> int:
    """Return the x coordinate of a fraction of the time range."""
    return round(WIDTH * min(max(share, 0.0), 1.0))


def _bar_path(values: Values, maximum: float, height: int, top: int) -> str:
    width = WIDTH / max(len(values), 1)
    parts = []
    for number, value in enumerate(values):
        if value:
            bar_height = max(1.5, height * value / maximum)
            left = number * width + width * 0.15
            parts.append(
                f"M{left:.0f} {top + height:g}v-{bar_height:.1f}h{width * 0.7:.1f}v{bar_height:.1f}z"
            )
    return "".join(parts)


def _last_value(values: Values) -> float | None:
    return next((value for value in reversed(values) if value is not None), None)


def _choose_scale(maximum: float) -> tuple[float, float]:
    """Return the tick step (1, 2 or 5 times a power of ten) and a maximum of up to five steps."""
    if maximum <= 0:
        return 1.0, 1.0
    maximum = max(maximum, 0.5)  # Labels have one decimal, so a step below 0.1 would repeat them.
    power = 10.0 ** math.floor(math.log10(maximum))
    for step in (power / 5, power / 2, power, power * 2):
        if maximum <= step * 5:
            return step, step * math.ceil(maximum / step)
    raise AssertionError
