"""Draw sparklines: small SVG charts without axes, 1,000 units wide and 20 pixels high."""

from __future__ import annotations

from collections.abc import Sequence

WIDTH = 1000
"""The width of the drawing, which is stretched to fit the page."""
Values = Sequence[float | None]


def sparkline(values: Values, *, bars: bool = False) -> str:
    """Return the SVG path of a line or of bars through evenly spaced values. None leaves a gap."""
    known = [value for value in values if value is not None]
    low, high = min(known, default=0), max(known, default=0)
    if bars:
        return _bar_path(values, high)
    low = 0 if low < high / 2 else low * 0.9
    step = WIDTH / max(len(values) - 1, 1)
    parts, pen_down = [], False
    for number, value in enumerate(values):
        if value is not None:
            y = 2 + 16 * (1 - (value - low) / (high - low)) if high > low else 17
            point = f"{number * step:.0f} {y:.1f}"
            # `h0` draws an isolated point as a dot: a line of zero length with round caps.
            parts.append(f"L{point}" if pen_down else f"M{point}h0")
        pen_down = value is not None
    return "".join(parts)


def _bar_path(values: Values, maximum: float) -> str:
    # A short history gets narrow bars at the right edge, not a few wide ones.
    width = WIDTH / max(len(values), 24)
    parts = []
    for number, value in enumerate(values):
        if value:
            height = max(1.5, 18 * value / maximum)
            left = WIDTH - (len(values) - number - 0.15) * width
            parts.append(f"M{left:.0f} 19v-{height:.1f}h{width * 0.7:.1f}v{height:.1f}z")
    return "".join(parts)
