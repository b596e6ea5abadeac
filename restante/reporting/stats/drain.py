"""Estimate when a backlog will be empty, from how it has changed in the last few minutes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from itertools import pairwise

from restante.reporting.stats.tenant_history import MAX_SAMPLE_AGE, DepthSample, HistorySlot

WINDOW = timedelta(minutes=5)
"""The period before the last sample that an estimate is based on."""
MIN_PERIOD = timedelta(seconds=45)
"""A shorter period gives no estimate."""
MIN_TREND = timedelta(seconds=90)
"""If the backlog has moved in one direction for this long, earlier samples are ignored."""
KEEPING_UP_SECONDS = 60
"""Consumers are keeping up if they complete events and none has waited this long."""


class Trend(StrEnum):
    """What a backlog is doing."""

    UNKNOWN = "unknown"
    EMPTY = "empty"
    KEEPING_UP = "keeping_up"
    DRAINING = "draining"
    NOT_DRAINING = "not_draining"
    GROWING = "growing"


@dataclass(frozen=True, slots=True)
class DrainEstimate:
    """The outlook for a backlog, which is the pending events and those in progress.

    Attributes:
        per_minute: The number of events by which the backlog grows, or by which agents reduce it.
            Cancelled and expired events do not count as a reduction. Never negative.
        remaining: The time until a draining backlog is empty, at that rate.
    """

    trend: Trend
    per_minute: float = 0.0
    remaining: timedelta | None = None


def estimate_drain(slots: Sequence[HistorySlot], now: datetime) -> DrainEstimate:
    """Estimate the time to drain from recent one-minute slots, oldest first."""
    samples = [slot.sample for slot in slots if slot.sample is not None]
    if not samples or now - samples[-1].at >= MAX_SAMPLE_AGE:
        return DrainEstimate(Trend.UNKNOWN)
    last = samples[-1]
    if not last.depth.backlog:
        return DrainEstimate(Trend.EMPTY)
    first = _get_trend_start([sample for sample in samples if last.at - sample.at <= WINDOW])
    if last.at - first.at < MIN_PERIOD:
        return DrainEstimate(Trend.UNKNOWN)
    completed = sum(slot.counts.completed for slot in slots if slot.at >= last.at - MIN_TREND)
    change = last.depth.backlog - first.depth.backlog
    # A few events that come and go are no trend. A backlog that outgrows the completions is.
    is_small = last.depth.backlog <= completed
    if is_small and last.oldest_pending_seconds < KEEPING_UP_SECONDS:
        return DrainEstimate(Trend.KEEPING_UP)
    if change < 0:
        change = -min(-change, _count_net_completions(slots, first.at, last.at))
    if not change:
        return DrainEstimate(Trend.NOT_DRAINING)
    per_minute = abs(change) / ((last.at - first.at) / timedelta(minutes=1))
    if change > 0:
        backlogs = [sample.depth.backlog for sample in samples if sample.at >= first.at]
        is_burst = sum(later > earlier for earlier, later in pairwise(backlogs)) == 1
        return (
            DrainEstimate(Trend.UNKNOWN) if is_burst else DrainEstimate(Trend.GROWING, per_minute)
        )
    return DrainEstimate(
        Trend.DRAINING, per_minute, timedelta(minutes=last.depth.backlog / per_minute)
    )


def count_recently_quarantined(slots: Sequence[HistorySlot]) -> int:
    """Estimate how many of the events in quarantine entered it during `slots`."""
    depths = [slot.sample.depth.quarantined for slot in slots if slot.sample is not None] or [0]
    counted = sum(slot.counts.newly_quarantined for slot in slots)
    # The counters are written with a delay, so the growth of the quarantine counts too.
    return min(depths[-1], max(counted, depths[-1] - min(depths)))


def _count_net_completions(slots: Sequence[HistorySlot], start: datetime, end: datetime) -> int:
    """Return the most by which completions can have exceeded arrivals in a period, or 0.

    A slot that lies partly outside the period contributes its completions but not its arrivals.
    """
    minute = timedelta(minutes=1)
    completed = sum(slot.counts.completed for slot in slots if start - minute < slot.at <= end)
    arrived = sum(slot.counts.arrived for slot in slots if start <= slot.at <= end - minute)
    return max(0, completed - arrived)


def _get_trend_start(samples: Sequence[DepthSample]) -> DepthSample:
    """Return the sample since which the backlog has moved in one direction, or else the first.

    Without this, a burst would read as growth for five minutes, although it is already draining.
    """
    start, direction = samples[-1], None
    for later, earlier in pairwise(reversed(samples)):
        change = later.depth.backlog - earlier.depth.backlog
        sign = (change > 0) - (change < 0)
        if direction not in (None, sign):
            break
        start, direction = earlier, sign
    return start if samples[-1].at - start.at >= MIN_TREND else samples[0]
