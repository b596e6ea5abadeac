"""Record metrics from operations, and validate W3C Trace Context (level 1) headers.

Measurements go to `EngineContext.on_metrics` after the commit. A rollback discards them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import datetime
from enum import StrEnum
from typing import NamedTuple

from sqlalchemy.orm import Session

from restante.context import context
from restante.ids import is_self_test
from restante.storage.transaction import TransactionLocal, after_commit

_MEASUREMENTS: TransactionLocal[list[Measurement]] = TransactionLocal()


class EngineMetric(StrEnum):
    """A metric that operations record. The comments list its labels or say what it measures."""

    CLAIMED = "claimed"  # kind: first | again
    CLAIMED_NOTHING = "claimed_nothing"  # The claim was empty although events were claimable.
    LEASE_EXPIRED = "lease_expired"
    ATTEMPT_FAILED = "attempt_failed"  # cause: lease_expired | released | rejected
    QUARANTINED = "quarantined"  # reason
    EXPIRED = "expired"  # An event reached its deadline or the end of its retention.
    ASKED = "asked"  # An event began to wait for an answer.
    MISSED_SECONDS = "missed_seconds"  # the wait of an event that expired or was superseded
    DELIVERED_MS = "delivered_ms"  # from available_at to ack or cursor commit
    END_TO_END_SECONDS = "end_to_end_seconds"  # from creation to ack or cursor commit
    COMPLETED_SECONDS = "completed_seconds"  # from first claim to ack
    STALE_SETTLE = "stale_settle"  # verb, reason
    CALLBACK_TRIED = "callback_tried"  # outcome
    SOURCE_DELIVERY = "source_delivery"  # outcome
    SCHEDULE_TRIED = "schedule_tried"  # outcome: published | delayed | paused
    SCHEDULE_LAG_SECONDS = "schedule_lag_seconds"  # from an occurrence's time to its publication
    # The change that a run report makes to its event's total of this name. It can be negative.
    COST_USD = "cost_usd"
    INPUT_TOKENS = "input_tokens"
    OUTPUT_TOKENS = "output_tokens"


class MetricSource(NamedTuple):
    """The inbox, the project and the time that a measurement counts for in the console's charts."""

    recipient_id: bytes
    project_id: bytes
    at: datetime


class Measurement(NamedTuple):
    """A count or a set of durations for one metric.

    Attributes:
        metric: The metric.
        labels: The label values, in the order that `EngineMetric` lists them.
        occurrences: The number of occurrences, or the amount of dollars or tokens.
        durations: The measured durations, in the metric's unit.
        source: Where and when it happened, for the metrics that the history records.
    """

    metric: EngineMetric
    labels: tuple[str, ...] = ()
    occurrences: float = 1
    durations: Sequence[float] = ()
    source: MetricSource | None = None


MetricsListener = Callable[[Sequence[Measurement]], None]


def combine_listeners(first: MetricsListener, second: MetricsListener) -> MetricsListener:
    """Return a listener that calls two listeners in order."""

    def call_both(measurements: Sequence[Measurement]) -> None:
        first(measurements)
        second(measurements)

    return call_both


def record_metric(
    session: Session,
    metric: EngineMetric,
    *labels: str,
    count: float = 1,
    durations: Sequence[float] = (),
    recipient_id: bytes | None = None,
    source: MetricSource | None = None,
) -> None:
    """Report a measurement after the transaction commits.

    It is ignored if `recipient_id` or `source` names the inbox of a self-test.
    """
    listener = context(session).on_metrics
    if listener is None or is_self_test(source.recipient_id if source else recipient_id):
        return
    measurements = _MEASUREMENTS.setdefault(session, [])
    if not measurements:
        after_commit(session, lambda: listener(measurements))
    measurements.append(Measurement(metric, labels, count, durations, source))


def record_metric_now(session: Session, metric: EngineMetric, *labels: str) -> None:
    """Report a measurement immediately, for errors that may roll the transaction back."""
    listener = context(session).on_metrics
    if listener is not None:
        listener([Measurement(metric, labels)])


_TRACEPARENT = re.compile(
    r"(?!ff)[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}"
)


def read_traceparent(text: str | None) -> str | None:
    """Return `text` if it is a valid traceparent, or None so that a new trace starts."""
    return text if text is not None and _TRACEPARENT.fullmatch(text) else None
