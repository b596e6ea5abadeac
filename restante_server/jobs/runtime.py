"""Assemble and run the background jobs of a process.

`Runtime` holds the jobs that every web process runs next to its requests. The maintenance jobs run
timers, apply retention, deliver webhooks and sample metrics, even for inboxes that get no requests.
Any number of copies can run. One web process per host runs them for as long as it lives, and
`restante maintain` always runs them.
"""

from __future__ import annotations

import logging
import os
import signal
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import FrameType

from restante.instrumentation import combine_listeners
from restante.notifications.hub import Deduplicator
from restante.notifications.notify import Notification
from restante.notifications.peers import LocalPeers
from restante.stats.counters import CounterBuffer
from restante.storage.engine import make_engine
from restante.storage.mysql.rewind import RewindDetector, SharedMark
from restante.storage.transaction import Database
from restante.webhooks.relay import Relay
from restante_server.config import Settings
from restante_server.engine_context import build_engine_context
from restante_server.extensions import AppState, make_egress
from restante_server.jobs.base import BackgroundJob, JobGroup
from restante_server.jobs.cleanup import CleanupJob
from restante_server.jobs.due_work import DueWorkJob
from restante_server.jobs.notifications import HostPolling, NotificationPollJob
from restante_server.jobs.occurrences import OccurrenceJob
from restante_server.jobs.retention import RetentionJob
from restante_server.jobs.rewind import detect_rewinds
from restante_server.jobs.schedule import (
    ASSIGNMENTS_JOB,
    AUDIT_JOB,
    CHECKPOINT_JOB,
    ESCALATIONS_JOB,
    KEY_ROTATION_JOB,
    PRESENCE_JOB,
    READ_MARKS_JOB,
    REFUSALS_JOB,
    SWEEPER_JOB,
    THROTTLES_JOB,
    TIMERS_JOB,
    TRIAGE_JOB,
)
from restante_server.jobs.search_index import SearchIndexJob
from restante_server.jobs.stats import HistoryJob, MetricsJob, SamplerJob
from restante_server.jobs.streams import (
    AgentHeartbeatJob,
    ConsoleFeedJob,
    ConsoleHeartbeatJob,
    StreamRegistryJob,
)
from restante_server.jobs.usage import UsageJob
from restante_server.jobs.webhooks import WebhookJob, make_relay
from restante_server.metrics import Metrics
from restante_server.run_dir import HostLock
from restante_server.tracing import flush_spans, make_tracer_provider

LOCK_FILE = "maintenance.lock"
LOADS_FILE = "tenant-loads"
POLLING_LOCK_FILE = "polling.lock"
LOCK_RETRY_SECONDS = 1.0
log = logging.getLogger("restante.workers")

READ_TIMEOUT_SECONDS = 10


def make_maintenance_jobs(database: Database, relay: Relay | None = None) -> list[BackgroundJob]:
    """Create the maintenance jobs. Webhook delivery is included only if `relay` is given."""
    jobs: list[BackgroundJob] = [
        TIMERS_JOB.bind(database),
        RetentionJob(database),
        CleanupJob(database),
        SamplerJob(database),
        UsageJob(database),
        KEY_ROTATION_JOB.bind(database),
        TRIAGE_JOB.bind(database),
        ASSIGNMENTS_JOB.bind(database),
        OccurrenceJob(database),
        THROTTLES_JOB.bind(database),
        ESCALATIONS_JOB.bind(database),
        SearchIndexJob(database),
    ]
    if relay is not None:
        jobs.append(WebhookJob(relay))
    return [*jobs, DueWorkJob(database, jobs)]


class HostMaintenance:
    """Runs the maintenance jobs in a web process, once that process holds the host's lock."""

    def __init__(self, database: Database, folder: Path, relay: Relay | None = None) -> None:
        self.jobs = JobGroup(make_maintenance_jobs(database, relay))
        self._lock = HostLock(folder / LOCK_FILE)
        self._stopping = threading.Event()
        self._is_running = False

    def start(self) -> None:
        """Wait for the lock in a background thread, then start the jobs."""
        threading.Thread(
            target=self._wait_for_lock, name="restante-maintenance", daemon=True
        ).start()

    def stop(self) -> None:
        """Stop the jobs, and release the lock for another process."""
        self._stopping.set()
        if self._is_running:
            self.jobs.stop()
        self._lock.release()

    def _wait_for_lock(self) -> None:
        while not self._stopping.is_set():
            if self._lock.try_acquire():
                self._is_running = True
                self.jobs.start()
                return
            self._stopping.wait(LOCK_RETRY_SECONDS)


def make_jobs_database(app_database: Database, settings: Settings) -> Database:
    """Return a separate connection pool for jobs, so that requests cannot use up their connections.

    On SQLite, return `app_database` itself, because it holds the queue for the single writer.
    """
    if app_database.engine.dialect.name == "sqlite":
        return app_database
    engine = make_engine(
        settings.database_url,
        slots=settings.database_job_slots,
        read_timeout_seconds=READ_TIMEOUT_SECONDS,
    )
    return Database(engine, context=app_database.context, clock_offset=app_database.clock_offset)


class Runtime:
    """The background jobs of one web process. Create it after the fork, and start and stop it once."""

    def __init__(self, state: AppState, folder: Path, mark: SharedMark | None = None) -> None:
        self.state = state
        state.scheduler.loads.share(folder / LOADS_FILE)
        self.hub = state.hub
        self.streams = state.streams
        self.database = make_jobs_database(state.database, state.settings)
        self.deduplicator = Deduplicator()
        self.peers = LocalPeers(folder, self._receive)
        polling = None
        if self.database.engine.dialect.name != "sqlite":
            polling = HostPolling(HostLock(folder / POLLING_LOCK_FILE), self.peers.broadcast)
        self.jobs = JobGroup(
            [
                *detect_rewinds(RewindDetector(mark), self.database, state.database),
                StreamRegistryJob(self.database, self.streams),
                AgentHeartbeatJob(self.database, self.streams, state.presence),
                SWEEPER_JOB.bind(self.database, self.streams),
                NotificationPollJob(self.database, self.hub, self.deduplicator, polling),
                ConsoleHeartbeatJob(self.database, state.console_streams),
                ConsoleFeedJob(self.database, state.console_changes, state.console_streams),
                HistoryJob(self.database, state.counters),
                PRESENCE_JOB.bind(self.database, state.presence),
                READ_MARKS_JOB.bind(self.database, state.read_marks),
                REFUSALS_JOB.bind(self.database, state.source_refusals),
                AUDIT_JOB.bind(self.database, state.audit_repeats),
                CHECKPOINT_JOB.bind(
                    self.database, state.settings.instance, state.settings.database_url
                ),
                MetricsJob(
                    self.database,
                    state.metrics,
                    [state.database, self.database],
                    self.streams,
                    state.tenant_limiter,
                ),
            ]
        )
        self.maintenance: HostMaintenance | None = None
        if state.settings.maintenance == "on":
            relay = make_relay(
                self.database, state.settings, state.challenger.egress, state.tracer_provider
            )
            self.maintenance = HostMaintenance(self.database, folder, relay)

    def start(self) -> None:
        """Start exchanging notifications with other processes, and start the jobs."""
        self.peers.start()
        self.hub.forward = self._forward
        self.jobs.start()
        if self.maintenance is not None:
            self.maintenance.start()

    def stop(self) -> None:
        """Stop the jobs, remove this process from the stream registry, and flush spans."""
        if self.maintenance is not None:
            self.maintenance.stop()
        self.jobs.stop()
        self.peers.stop()
        if self.state.tracer_provider is not None:
            flush_spans(self.state.tracer_provider)

    def _forward(self, notifications: Sequence[Notification]) -> None:
        self.deduplicator.record_direct(notifications)
        self.peers.broadcast(notifications)

    def _receive(self, notifications: list[Notification]) -> None:
        self.deduplicator.record_direct(notifications)
        self.hub.deliver(notifications)


def maintain(settings: Settings, folder: Path, *, once: bool) -> Mapping[str, Mapping[str, int]]:
    """Run the maintenance jobs until SIGTERM or SIGINT.

    Web processes on this host are notified directly, and others through the notification table.

    Args:
        settings: The server's settings.
        folder: The run folder.
        once: Run one pass of each job instead.

    Returns:
        With `once`, the counts by job name. Otherwise an empty mapping.
    """
    metrics, counters = Metrics(), CounterBuffer()
    peers = LocalPeers(folder, _ignore_notifications)
    database = Database(
        make_engine(settings.database_url, slots=settings.database_job_slots),
        context=build_engine_context(
            settings,
            on_notify=peers.broadcast,
            on_metrics=combine_listeners(metrics.observe, counters.observe),
        ),
    )
    tracer_provider = make_tracer_provider(os.environ)
    relay = make_relay(database, settings, make_egress(settings), tracer_provider)
    jobs = [*make_maintenance_jobs(database, relay), HistoryJob(database, counters)]
    checks = detect_rewinds(RewindDetector(), database)
    peers.start()
    try:
        if once:
            return JobGroup(jobs).run_once()
        _run_until_signal(JobGroup([*checks, *jobs, MetricsJob(database, metrics, [database])]))
        return {}
    finally:
        peers.stop()
        if tracer_provider is not None:
            flush_spans(tracer_provider)
        database.engine.dispose()


def _ignore_notifications(notifications: list[Notification]) -> None:
    """Discard notifications, because this process has no subscribers."""


def _run_until_signal(jobs: JobGroup) -> None:
    stop = threading.Event()

    def handle_signal(signum: int, frame: FrameType | None) -> None:
        stop.set()

    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, handle_signal)
    jobs.start()
    log.info(
        "Background maintenance started.",
        extra={"verb": "maintenance_started", "services": len(jobs.jobs)},
    )
    stop.wait()
    jobs.stop()
