"""Sample inbox statistics and update the metrics of this process.

`write_sample` stores the statistics in the database, so that Prometheus scrapes and charts do
not have to count events. `save_history` adds this process's completions and failures to the history.
`MetricsUpdater` publishes this process's counters and loads the last sample.
"""

from __future__ import annotations

import heapq
import time
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial

from sqlalchemy.orm import Session

from restante.ids import Prefix, encode_id
from restante.inbox.state.timers import oldest_due
from restante.notifications.notify import record_change
from restante.notifications.tailer import load_last_id
from restante.reporting.inboxes.backlogs import load_backlogs
from restante.reporting.inboxes.findings import InboxSet
from restante.reporting.inboxes.refusals import list_refused_senders
from restante.reporting.inboxes.symptoms import list_symptoms
from restante.reporting.inboxes.urgency import Urgency
from restante.reporting.stats import samples
from restante.reporting.stats.arrivals import count_arrivals, save_arrivals
from restante.reporting.stats.counters import ActivityCounts, CounterBuffer, CounterKey, add_counts
from restante.reporting.stats.depths import InboxDepth, list_sampled_tenants, measure_depths
from restante.reporting.stats.inbox_history import write_depth_history
from restante.reporting.stats.samples import GLOBAL_SCOPE, Measure
from restante.reporting.stats.snapshot import DepthSnapshot
from restante.reporting.stats.tenant_history import write_tenant_depths
from restante.storage.clock import database_now
from restante.storage.lookups import load_tenant_ids
from restante.storage.transaction import Database
from restante_server import metrics
from restante_server.jobs.base import Job, JobResult
from restante_server.streams import OpenStreams

TOP_INBOXES = 20
"""The number of fullest inboxes that get their own depth metric."""
SAMPLE_SECONDS = 45.0
"""The charts need a sample in every minute, even if a pass is late."""
COUNTS_PER_BATCH = 200
RATE_WINDOW_SECONDS = 60.0
PASSES_PER_SAMPLE = 3


def write_sample(job: Job, snapshot: DepthSnapshot) -> JobResult:
    """Update the snapshot and write a sample, unless another process has taken the time slot."""
    run = job.database.run
    slot = run(samples.reserve_slot)
    if slot is None:
        return {"samples": 0}
    now, last_id = run(lambda session: (database_now(session), load_last_id(session)))
    changed = run(lambda session: snapshot.list_changed(session, now, last_id))
    inboxes = {} if changed is None else dict(snapshot.inboxes)
    if changed != []:
        for batch in _iter_depths(job, changed):
            run(partial(_write_batch, at=now, batch=batch))
            inboxes |= {depth.recipient_id: depth for depth in batch}
        record_arrivals(job, changed)
    inboxes = {id_: depth for id_, depth in inboxes.items() if depth.projects}
    snapshot.at, snapshot.notification_id, snapshot.inboxes = now, last_id, inboxes
    # Write the totals last, because they mark the slot's inbox depths as complete.
    return run(partial(_write_totals, slot=slot, now=now, inboxes=inboxes.values()))


def record_arrivals(job: Job, only: Sequence[bytes] | None = None) -> None:
    """Add the new events of all inboxes, or `only` of some, to the history."""
    after: bytes | None = b""
    while after is not None and not job.is_stopping:
        batch = job.database.run(partial(count_arrivals, after=after, only=only))
        if batch.marks:
            job.database.run(partial(save_arrivals, batch=batch))
        after = batch.next_after


def _iter_depths(job: Job, only: Sequence[bytes] | None) -> Iterator[list[InboxDepth]]:
    after: bytes | None = b""
    while after is not None:
        batch, after = job.database.run(partial(measure_depths, after=after, only=only))
        if batch:
            yield batch


def _write_batch(session: Session, at: datetime, batch: list[InboxDepth]) -> None:
    """Write the depths of those inboxes whose tenant has not been deleted meanwhile."""
    existing = load_tenant_ids(session, [depth.recipient_id for depth in batch])
    write_depth_history(session, at, [depth for depth in batch if depth.recipient_id in existing])


def _write_totals(
    session: Session, slot: datetime, now: datetime, inboxes: Iterable[InboxDepth]
) -> JobResult:
    tenant_ids = list_sampled_tenants(session)
    inboxes = [depth for depth in inboxes if depth.tenant_id in tenant_ids]
    values = _compute_sample(inboxes, now, oldest_due(session))
    values |= _count_symptoms(InboxSet(session, now, inboxes))
    samples.write_samples(session, slot, values)
    write_tenant_depths(session, now, tenant_ids, inboxes)
    return {"samples": len(values), "tenants": len(tenant_ids)}


def _compute_sample(
    inboxes: Iterable[InboxDepth], now: datetime, oldest_timer: datetime | None
) -> samples.SampleValues:
    totals = {inbox.recipient_id: total for inbox in inboxes if (total := inbox.total).pending}
    pending = sum(total.pending for total in totals.values())
    oldest = min((total.oldest_at for total in totals.values() if total.oldest_at), default=None)
    deepest = heapq.nlargest(TOP_INBOXES, ((total.pending, key) for key, total in totals.items()))
    values: samples.SampleValues = {
        (encode_id(Prefix.AGENT, recipient_id), Measure.PENDING): count
        for count, recipient_id in deepest
    }
    values[GLOBAL_SCOPE, Measure.PENDING] = pending
    values[GLOBAL_SCOPE, Measure.DEPTH_OF_THE_REST] = pending - sum(count for count, _ in deepest)
    values[GLOBAL_SCOPE, Measure.OLDEST_PENDING_AGE] = _age_seconds(oldest, now)
    values[GLOBAL_SCOPE, Measure.OLDEST_TIMER_AGE] = _age_seconds(oldest_timer, now)
    return values


def _count_symptoms(inboxes: InboxSet) -> samples.SampleValues:
    """Count the inboxes and senders that have each symptom. A count of zero is not stored."""
    backlogs = load_backlogs(inboxes)
    symptoms = list_symptoms(inboxes, backlogs)
    urgency = Urgency(inboxes, backlogs, symptoms)
    counts = Counter(
        Measure(f"{finding.reason}_urgent" if urgency.is_due(finding) else finding.reason)
        for finding in symptoms
    )
    counts[Measure.REFUSED] = len(list_refused_senders(inboxes.session, inboxes.now))
    return {(GLOBAL_SCOPE, measure): count for measure, count in counts.items() if count}


def _age_seconds(since: datetime | None, now: datetime) -> float:
    return 0.0 if since is None else max(0.0, (now - since).total_seconds())


def save_history(job: Job, counters: CounterBuffer) -> JobResult:
    """Write the counts that this process has buffered."""
    counts = counters.drain()
    keys = sorted(counts)
    try:
        for start in range(0, len(keys), COUNTS_PER_BATCH):
            batch = {key: counts[key] for key in keys[start : start + COUNTS_PER_BATCH]}
            job.database.run(partial(_save_counts, counts=batch))
            for key in batch:
                del counts[key]
    finally:
        counters.restore(counts)
    return {"inboxes": len({key.recipient_id for key in keys})}


def _save_counts(session: Session, counts: Mapping[CounterKey, ActivityCounts]) -> None:
    for recipient_id in add_counts(session, counts):
        record_change(session, recipient_id)


@dataclass
class MetricsUpdater:
    """The objects whose counters a process publishes as metrics."""

    process_metrics: metrics.Metrics
    databases: list[Database]
    streams: OpenStreams | None = None

    def __post_init__(self) -> None:
        self._retries: Counter[str] = Counter()
        self._notification_count = 0
        self._pass_number = 0
        self._expiry_counts: deque[tuple[float, float]] = deque()

    def run(self, job: Job) -> JobResult:
        """Update the metrics, and load the last sample on every third pass."""
        if self.streams is not None:
            metrics.STREAMS.set(len(self.streams))
            notifications = self.streams.hub.wake_count
            metrics.NOTIFICATIONS.inc(notifications - self._notification_count)
            self._notification_count = notifications
        retries: Counter[str] = sum((database.retries for database in self.databases), Counter())
        for statement, count in (retries - self._retries).items():
            metrics.RETRIES.labels(statement).inc(count)
        self._retries = retries
        metrics.LEASE_EXPIRY_RATE.set(self._lease_expiry_rate())
        if self._pass_number % PASSES_PER_SAMPLE == 0:
            sample = job.database.run(samples.latest_samples)
            names = self.process_metrics.agent_names
            agent_ids = {scope for scope, _ in sample} - {samples.GLOBAL_SCOPE}
            if agent_ids - names.keys():  # An agent's name never changes.
                names = job.database.run(partial(samples.load_agent_names, public_ids=agent_ids))
            self.process_metrics.sample, self.process_metrics.agent_names = sample, names
        self._pass_number += 1
        return {"streams": len(self.streams or ())}

    def _lease_expiry_rate(self) -> float:
        now = time.monotonic()
        self._expiry_counts.append((now, self.process_metrics.expired_leases))
        while (
            len(self._expiry_counts) > 2 and self._expiry_counts[1][0] <= now - RATE_WINDOW_SECONDS
        ):
            self._expiry_counts.popleft()
        (since, before), (_, after) = self._expiry_counts[0], self._expiry_counts[-1]
        return (after - before) / (now - since) if now > since else 0.0
