"""Assemble and run the background jobs of a process.

`Runtime` holds the jobs that every web process runs next to its requests. The maintenance jobs run
timers, apply retention, deliver webhooks and sample metrics, even for inboxes that get no requests.
Any number of copies can run. One web process per host runs them for as long as it lives, and
`restante maintain` always runs them.

To add a job, write a function that takes a `Job` and returns counts. List it in
`make_maintenance_jobs` to run it once per host, or in `make_process_jobs` to run it in every web
process. A pass does a bounded amount of work, and returns `"more": 1` to run again without a pause.

A job runs at a fixed interval, so give it `due` if an indexed column says when it has work.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

from restante.callbacks.delivery.dispatcher import Dispatcher
from restante.inbox.state.timers import DUE_TIMERS
from restante.instrumentation import combine_listeners
from restante.member_notifications.notifier import MemberNotifier
from restante.models.accounts import Client
from restante.models.bulk import BulkJob
from restante.models.coordination import Assignment
from restante.models.schedules import Schedule
from restante.notifications.hub import Deduplicator, Hub
from restante.notifications.notify import InboxSignal
from restante.notifications.peers import LocalPeers
from restante.notifications.tailer import NotificationPruner
from restante.reporting.stats.counters import CounterBuffer
from restante.reporting.stats.samples import SLOT_SECONDS
from restante.reporting.stats.snapshot import DepthSnapshot
from restante.storage.due import DueQuery
from restante.storage.engine import make_engine
from restante.storage.mysql.lost_commits import LostCommitDetector, SharedMark
from restante.storage.transaction import Database
from restante_server.config import Settings
from restante_server.engine_context import build_engine_context
from restante_server.extensions import AppState, make_egress, make_member_notifier
from restante_server.jobs import passes, stats, streams
from restante_server.jobs.base import (
    Job,
    JobGroup,
    JobResult,
    log,
)
from restante_server.jobs.callbacks import CallbackJob, make_dispatcher, send_challenges
from restante_server.jobs.cleanup import delete_expired_rows
from restante_server.jobs.clock import ClockChecker
from restante_server.jobs.member_notifications import MemberNotificationJob
from restante_server.jobs.notifications import NotificationPollJob
from restante_server.jobs.occurrences import publish_due_occurrences
from restante_server.jobs.retention import apply_retention
from restante_server.metrics import Metrics
from restante_server.run_dir import HostLock
from restante_server.streams import OpenStreams
from restante_server.tracing import flush_spans, make_tracer_provider

LOCK_FILE = "maintenance.lock"
LOCK_RETRY_SECONDS = 1.0
READ_TIMEOUT_SECONDS = 10


def make_maintenance_jobs(
    database: Database, dispatcher: Dispatcher | None = None, notifier: MemberNotifier | None = None
) -> list[Job]:
    """Create the maintenance jobs. Those that send requests need `dispatcher` or `notifier`."""
    job = partial(Job, database)
    tenth_of_retention = max(1, database.context.limits.retention_seconds / 10)
    prune = partial(delete_expired_rows, notifications=NotificationPruner())
    depths = DepthSnapshot() if notifier is None else notifier.depths
    jobs = [
        job("clock", 10.0, ClockChecker().run),
        job("timers", 1.0, passes.run_inbox_timers, due=DUE_TIMERS),
        job("retention", min(3_600.0, tenth_of_retention), apply_retention),
        job("cleanup", min(60.0, tenth_of_retention), prune),
        job("sample", stats.SAMPLE_SECONDS, partial(stats.write_sample, snapshot=depths)),
        job("key_rotation", 60.0, passes.rotate_server_keys),
        job("bulk_jobs", 2.0, passes.advance_bulk_job, due=DueQuery(BulkJob.due_at)),
        job("assignments", 5.0, passes.reroute_assignments, due=DueQuery(Assignment.due_at)),
        job("schedules", 5.0, publish_due_occurrences, due=DueQuery(Schedule.due_at)),
        job("throttles", 60.0, passes.end_throttles, due=DueQuery(Client.claim_hour_ends_at)),
    ]
    if dispatcher is not None:
        challenge = partial(send_challenges, challenger=dispatcher.sender.challenger)
        jobs += [CallbackJob(dispatcher), job("challenges", 60.0, challenge)]
    if notifier is not None:
        jobs.append(MemberNotificationJob(notifier))
    return jobs


def make_process_jobs(database: Database, state: AppState) -> list[Job]:
    """Create the jobs that every web process runs on its own buffers and counters."""
    job = partial(Job, database)
    sweep = partial(passes.sweep_streams, streams=state.streams)
    save_presence = partial(passes.save_presence, presence=state.presence)
    save_refusals = partial(passes.save_refusals, refusals=state.source_refusals)
    save_summaries = partial(passes.save_audit_summaries, repeats=state.audit_repeats)
    databases = [state.database, database]
    updater = stats.MetricsUpdater(state.metrics, databases, state.streams)
    return [
        job("sweep", 0.5, sweep),
        _make_history_job(database, state.counters),
        job("presence", 1.0, save_presence),
        job("source_refusals", 1.0, save_refusals, runs_at_stop=True),
        job("audit_summaries", 5.0, save_summaries, runs_at_stop=True),
        job("checkpoint", 60.0, partial(passes.advance_checkpoint, settings=state.settings)),
        _make_metrics_job(database, updater),
    ]


def _make_history_job(database: Database, counters: CounterBuffer) -> Job:
    save = partial(stats.save_history, counters=counters)
    job = Job(database, "history", SLOT_SECONDS, save, runs_at_stop=True)
    counters.on_expiry = job.wake
    return job


def _make_metrics_job(database: Database, updater: stats.MetricsUpdater) -> Job:
    return Job(database, "stats", SLOT_SECONDS / stats.PASSES_PER_SAMPLE, updater.run)


def _detect_lost_commits(detector: LostCommitDetector, *databases: Database) -> list[Job]:
    """Make a process's databases check for lost commits. Return the jobs to run on the first."""
    for database in databases:
        database.detect_lost_commits(detector)
    check = partial(passes.check_for_lost_commits, detector=detector)
    job = Job(databases[0], "lost_commit_check", 1.0, check)
    return [] if databases[0].engine.dialect.name == "sqlite" else [job]


class HostMaintenance:
    """Runs the maintenance jobs in a web process, once that process holds the host's lock."""

    def __init__(
        self,
        database: Database,
        folder: Path,
        dispatcher: Dispatcher | None = None,
        notifier: MemberNotifier | None = None,
    ) -> None:
        self.jobs = JobGroup(make_maintenance_jobs(database, dispatcher, notifier))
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
        self.hub = state.hub
        self.streams = state.streams
        self.database = make_jobs_database(state.database, state.settings)
        self.deduplicator = Deduplicator()
        self.peers = _connect_peers(folder, self.hub, self.deduplicator)
        jobs = [
            *_detect_lost_commits(LostCommitDetector(mark), self.database, state.database),
            streams.StreamRegistryJob(self.database, self.streams),
            streams.AgentHeartbeatJob(self.database, self.streams, state.presence),
            NotificationPollJob(self.database, self.hub, self.deduplicator),
            *make_process_jobs(self.database, state),
        ]
        self.jobs = JobGroup(jobs)
        self.maintenance: HostMaintenance | None = None
        if state.settings.maintenance == "on" and state.egress.is_trial:
            self.maintenance = HostMaintenance(self.database, folder)
        elif state.settings.maintenance == "on":
            dispatcher = make_dispatcher(
                self.database,
                state.settings,
                state.challenger.egress,
                self.hub,
                state.tracer_provider,
            )
            notifier = make_member_notifier(self.database, state.settings, state.egress)
            self.maintenance = HostMaintenance(self.database, folder, dispatcher, notifier)

    def start(self) -> None:
        """Start exchanging notifications with other processes, and start the jobs."""
        self.peers.start()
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


def maintain(settings: Settings, folder: Path, *, once: bool) -> Mapping[str, JobResult]:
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
    hub, deduplicator = Hub(), Deduplicator()
    peers = _connect_peers(folder, hub, deduplicator)
    database = Database(
        make_engine(settings.database_url, slots=settings.database_job_slots),
        context=build_engine_context(
            settings,
            on_notify=hub.publish,
            on_metrics=combine_listeners(metrics.observe, counters.observe),
        ),
    )
    tracer_provider = make_tracer_provider(os.environ)
    egress = make_egress(settings)
    dispatcher = make_dispatcher(database, settings, egress, hub, tracer_provider)
    notifier = make_member_notifier(database, settings, egress)
    senders = () if egress.is_trial else (dispatcher, notifier)
    jobs = [
        *make_maintenance_jobs(database, *senders),
        _make_history_job(database, counters),
    ]
    checks = _detect_lost_commits(LostCommitDetector(), database)
    peers.start()
    try:
        if once:
            return JobGroup(jobs).run_once()
        updater = stats.MetricsUpdater(metrics, [database])
        poll = NotificationPollJob(database, hub, deduplicator)
        # This process has no streams, but commands that need an idle database must notice it.
        no_streams = OpenStreams(hub, limit=0, heartbeat_seconds=settings.heartbeat_seconds)
        jobs.insert(0, streams.StreamRegistryJob(database, no_streams))
        _run_until_signal(JobGroup([*checks, poll, *jobs, _make_metrics_job(database, updater)]))
        return {}
    finally:
        peers.stop()
        if tracer_provider is not None:
            flush_spans(tracer_provider)
        database.engine.dispose()


def _connect_peers(folder: Path, hub: Hub, deduplicator: Deduplicator) -> LocalPeers:
    """Return the hub's connection to the other processes of this host. The caller starts it."""

    def receive(notifications: list[InboxSignal]) -> None:
        deduplicator.record_direct(notifications)
        hub.deliver(notifications)

    def forward(notifications: Sequence[InboxSignal]) -> None:
        deduplicator.record_direct(notifications)
        peers.broadcast(notifications)

    peers = LocalPeers(folder, receive)
    hub.forward = forward
    return peers


def _run_until_signal(jobs: JobGroup) -> None:
    stop = threading.Event()
    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, lambda *_: stop.set())
    jobs.start()
    log.info(
        "Background maintenance started.",
        extra={"tag": "maintenance_started", "services": len(jobs.jobs)},
    )
    stop.wait()
    jobs.stop()
