"""The work of the simple background jobs. Each function does one pass."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.orm import Session

from restante.accounts.throttle import end_hours
from restante.audit.repeats import RepeatSummarizer
from restante.auth.server_keys import rotate_due_keys
from restante.bulk import runner
from restante.coordination.rerouting import due_assignments, run_timer
from restante.erasure.agents import erase_agent_batch
from restante.errors import RestanteError
from restante.inbox.state.timers import due_inboxes, run_due
from restante.notifications.notify import InboxSignal
from restante.notifications.presence import (
    PresenceBuffer,
    write_claims,
    write_presence,
    write_refusals,
    write_refused_publishes,
    write_successes,
)
from restante.notifications.tailer import sweep_inboxes
from restante.operations import epochs
from restante.sources.refusals import RefusalCounter
from restante.storage.lookups import load_tenant_ids
from restante.storage.mysql.lost_commits import LostCommitDetector
from restante_server import metrics
from restante_server.config import Settings
from restante_server.jobs.base import TRANSIENT_ERRORS, Job, JobResult, log_failure
from restante_server.jobs.round_robin import TIME_SLICE_SECONDS, RoundRobin
from restante_server.streams import OpenStreams

BATCH_SIZE = 100
"""Inboxes, assignments or quarantined events per pass."""

TIMER_ROUNDS = 3
"""Batches of timers per transaction. On SQLite, all other transactions wait for it."""

MAX_SWEPT_STREAMS = 2_000


def run_inbox_timers(job: Job) -> JobResult:
    """Expire leases and events and deliver scheduled events, with one transaction per inbox."""
    after = job.cursor

    def list_due(session: Session, skipped: Sequence[bytes]) -> dict[bytes, bytes]:
        start = b"" if skipped else after
        ids = due_inboxes(session, limit=BATCH_SIZE, after=start, skip_tenants=skipped)
        return dict(sorted(load_tenant_ids(session, ids).items())) if ids else {}

    round_robin = _start_round(job, list_due)
    due = round_robin.first
    # Continue after a full batch, so that busy inboxes with low ids cannot starve the others.
    job.cursor = due[-1] if len(due) == BATCH_SIZE else b""
    moved = failed = 0
    locked: list[bytes] = []
    run_now = partial(run_due, nowait=True, rounds=TIMER_ROUNDS, on_locked=locked.append)
    for recipient_id in round_robin:
        try:
            moved += job.database.run(partial(run_now, recipient_id=recipient_id))
        except (RestanteError, SQLAlchemyError) as error:
            failed += 1
            message = "Could not process an inbox's expired leases and due events."
            log_failure(message, "timers_failed", error, recipient=recipient_id.hex())
    if locked:
        # A busy inbox may be locked at every attempt, so wait for one at a time.
        chosen = random.choice(locked)  # noqa: S311 - not a secret
        job.run_blocking(lambda: job.database.run(partial(run_due, recipient_id=chosen)))
    more = moved > 0 if len(due) == BATCH_SIZE else bool(after)
    more |= moved >= BATCH_SIZE or (round_robin.is_cut_short and moved > 0)
    return {"inboxes": len(due), "moved": moved, "failed": failed, "more": int(more)}


def _start_round(
    job: Job, list_due: Callable[[Session, Sequence[bytes]], Mapping[bytes, bytes]]
) -> RoundRobin[bytes]:
    return RoundRobin(
        lambda skipped: job.database.run(lambda session: list_due(session, skipped)),
        BATCH_SIZE,
        timed=job.is_looping,
    )


def reroute_assignments(job: Job) -> JobResult:
    """Reroute the assignments that their agents have not read in time."""
    round_robin = _start_round(
        job, lambda s, skipped: due_assignments(s, limit=BATCH_SIZE, skip_tenants=skipped)
    )
    routed = failed = 0
    for assignment_id in round_robin:
        try:
            if job.database.run(partial(run_timer, assignment_id=assignment_id)):
                routed += 1
        except (RestanteError, SQLAlchemyError) as error:
            failed += 1
            message = "Could not reroute an overdue assignment."
            log_failure(message, "assignment_failed", error, id=assignment_id.hex())
    has_backlog = round_robin.is_cut_short or len(round_robin.first) == BATCH_SIZE
    return {"routed": routed, "failed": failed, "more": int(has_backlog and routed > 0)}


def end_throttles(job: Job) -> JobResult:
    """Notify the throttled agents whose hour is over."""
    ended = job.database.run(partial(end_hours, limit=BATCH_SIZE))
    return {"agents": ended, "more": int(ended == BATCH_SIZE)}


def advance_bulk_job(job: Job) -> JobResult:
    """Process one batch of a bulk job, such as a redrive, then let the next tenant's run."""

    def lease_next(session: Session) -> bytes | None:
        last = job.cursor
        for tenant_id in sorted(
            runner.tenants_with_due_jobs(session), key=lambda t: (t <= last, t)
        ):
            if (leased := runner.lease_job(session, tenant_id)) is not None:
                job.cursor = tenant_id
                return leased
        return None

    job_id = job.database.run(lease_next)
    if job_id is None:
        return {"events": 0}
    total, processed = 0, 1
    slice_ends_at = time.monotonic() + TIME_SLICE_SECONDS
    while processed and total < BATCH_SIZE and not job.is_stopping:
        size = min(runner.JOB_BATCH_SIZE, BATCH_SIZE - total)
        try:
            processed = job.database.run(
                partial(runner.run_batch, job_id=job_id, limit=size, erase=erase_agent_batch)
            )
        except runner.BatchConflict:
            continue
        total += processed
        if job.is_looping and time.monotonic() >= slice_ends_at:
            break
    if processed:
        job.database.run(partial(runner.release_job, job_id=job_id))
    return {"events": total, "more": 1}


def rotate_server_keys(job: Job) -> JobResult:
    """Rotate the server keys that are too old, if a rotation schedule is configured."""
    schedule = job.database.context.key_schedule
    if schedule is None:
        return {"created": 0}
    return {"created": job.database.run(lambda session: rotate_due_keys(session, schedule))}


def sweep_streams(job: Job, streams: OpenStreams) -> JobResult:
    """Notify streams again while events are waiting, which also repairs lost notifications."""
    now = streams.clock()
    due = [stream for stream in streams.all() if stream.sweep_at <= now and not stream.ending]
    more, due = len(due) > MAX_SWEPT_STREAMS, due[:MAX_SWEPT_STREAMS]
    for stream in due:
        stream.back_off(now)  # After the query, this would undo a recheck that came meanwhile.
    pairs = {(s.recipient_id, p) for s in due for p in s.project_ids}
    try:
        inboxes = job.database.run(lambda session: sweep_inboxes(session, pairs)) if pairs else {}
    except (RestanteError, SQLAlchemyError):
        for stream in due:
            stream.request_recheck()
        raise
    notified = 0
    for stream in due:
        notifications = [
            InboxSignal(stream.recipient_id, project_id, inbox.head)
            for project_id in stream.project_ids
            if (inbox := inboxes.get((stream.recipient_id, project_id))) is not None
            and (inbox.has_work or inbox.head > stream.head)
        ]
        for notification in notifications:
            if stream.deliver(notification):
                notified += 1
    return {"swept": len(due), "notified": notified, "more": int(more)}


def save_presence(job: Job, presence: PresenceBuffer) -> JobResult:
    """Write the last-seen times and the refusals that this process has collected."""
    seen = presence.take()
    for activity in set(seen.values()):
        agent_ids = [agent_id for agent_id in seen if seen[agent_id] == activity]
        job.database.run(partial(write_presence, recipient_ids=agent_ids, activity=activity))
    if claims := presence.take_claims():
        job.database.run(partial(write_claims, times=claims))
    if refusals := presence.take_refusals():
        job.database.run(partial(write_refusals, times=refusals))
    if successes := presence.take_successes():
        job.database.run(partial(write_successes, times=successes))
    if publishes := presence.take_refused_publishes():
        job.database.run(partial(write_refused_publishes, refusals=publishes))
    return {"seen": len(seen)}


def save_refusals(job: Job, refusals: RefusalCounter) -> JobResult:
    """Write the counts of refused webhook deliveries that this process has held back."""
    return {"counts": refusals.save(job.database)}


def save_audit_summaries(job: Job, repeats: RepeatSummarizer) -> JobResult:
    """Write the summaries of repeated audit entries when their window is over, or at shutdown."""
    is_due = repeats.is_due or job.is_stopping
    return {"summaries": repeats.end_window(job.database) if is_due else 0}


def advance_checkpoint(job: Job, settings: Settings) -> JobResult:
    """Advance a counter in the database and on disk, so that a restored backup is detected.

    If the database is behind the file, the pass fails and the next `serve` refuses to start.
    """
    folder, database_url = settings.instance, settings.database_url
    epochs.check_seen(folder, database_url, job.database.run(epochs.current))
    current = job.database.run(epochs.advance)
    epochs.save_seen(folder, database_url, current)
    return {"checkpoint": current.checkpoint}


def check_for_lost_commits(job: Job, detector: LostCommitDetector) -> JobResult:
    """Check that the database has not lost commits, even while no request arrives.

    An empty transaction is enough, because every transaction includes the check. The other
    processes depend on this one to report its lost commits, so the job never backs off.
    """
    with suppress(*TRANSIENT_ERRORS):
        job.database.run(lambda _: None, wait=False)
    metrics.COMMITS_LOST.set(detector.has_lost_commits)
    return {"commits_lost": int(detector.has_lost_commits)}
