"""The simple background jobs, and the table that says how often each one runs.

To add a job, write a function that takes a `PeriodicJob` and returns counts, and add a
`JobSchedule` at the end of this file. Then bind it in `runtime.py`: in `make_maintenance_jobs` to run it
once per host, or in `Runtime` to run it in every web process.

A pass does a bounded amount of work. It returns `"more": 1` to run again without a pause. A job
with `due_columns` runs only when a time in one of them has passed, so it costs nothing while idle.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Concatenate, Generic, ParamSpec

from sqlalchemy import Column
from sqlalchemy.exc import SQLAlchemyError

from restante.accounts.projects import load_escalation_policies
from restante.accounts.throttle import end_hours
from restante.audit.repeats import RepeatSummarizer
from restante.auth.access_tokens import Claims
from restante.auth.server_keys import rotate_due_keys
from restante.coordination.rerouting import due_assignments, run_timer
from restante.erasure.agents import erase_agent_batch
from restante.errors import RestanteError
from restante.inbox.escalation import escalate, inboxes_due_for_escalation
from restante.inbox.read_marks import FLUSH_INBOXES, ReadBuffer, write_marks
from restante.inbox.timers import TIMER_COLUMNS, due_inboxes, run_due
from restante.notifications.notify import Notification
from restante.notifications.presence import PresenceBuffer, write_presence
from restante.notifications.streams import OpenStreams
from restante.notifications.tailer import sweep_inboxes
from restante.operations import incarnation
from restante.quarantine.runner import (
    JOB_BATCH_SIZE,
    BatchConflict,
    lease_job,
    release_job,
    run_batch,
    tenants_with_due_jobs,
)
from restante.sources.refusals import RefusalCounter
from restante.storage.lookups import find_tenant_ids
from restante.storage.tables.accounts import principal
from restante.storage.tables.coordination import assignment
from restante.storage.tables.quarantine import triage_job
from restante.storage.transaction import Database, Session
from restante_server.jobs.base import TRANSIENT_ERRORS, BackgroundJob, log
from restante_server.jobs.turns import TURN_SECONDS, Turns

P = ParamSpec("P")
JobResult = Mapping[str, int]

BATCH_SIZE = 100
"""Inboxes, assignments or quarantined events per pass."""

MAX_SWEPT_STREAMS = 2_000


class PeriodicJob(BackgroundJob):
    """A background job that calls one function on every pass.

    Attributes:
        database: The database that the job works on.
        cursors: The ids after which the next pass continues, by a key that the function chooses.

    """

    def __init__(
        self,
        database: Database,
        run: Callable[[PeriodicJob], JobResult],
        on_stop: Callable[[PeriodicJob], None],
    ) -> None:
        super().__init__()
        self.database = database
        self.cursors: dict[bytes, bytes] = {}
        self._run = run
        self._on_stop = on_stop

    @property
    def is_stopping(self) -> bool:
        """Whether the job has been asked to stop."""
        return self._stopping.is_set()

    def run_once(self) -> JobResult:
        return self._run(self)

    def finish(self) -> None:
        self._on_stop(self)


@dataclass(frozen=True)
class JobSchedule(Generic[P]):
    """A job's name in logs and metrics, its interval, its functions and its `due_columns`."""

    name: str
    seconds: float
    run: Callable[Concatenate[PeriodicJob, P], JobResult]
    on_stop: Callable[Concatenate[PeriodicJob, P], None] | None = None
    due_columns: Sequence[Column[Any]] = ()

    def bind(self, database: Database, /, *args: P.args, **kwargs: P.kwargs) -> PeriodicJob:
        """Create the job. Its functions receive the job followed by `args` and `kwargs`."""

        def on_stop(job: PeriodicJob) -> None:
            if self.on_stop is not None:
                self.on_stop(job, *args, **kwargs)

        job = PeriodicJob(database, lambda job: self.run(job, *args, **kwargs), on_stop)
        job.name, job.pause_seconds, job.due_columns = self.name, self.seconds, self.due_columns
        return job


def run_inbox_timers(job: PeriodicJob) -> JobResult:
    """Expire leases and events and deliver scheduled events, with one transaction per inbox."""
    after = job.cursors.get(b"", b"")

    def list_due(session: Session, skipped: Sequence[bytes]) -> dict[bytes, bytes]:
        start = b"" if skipped else after
        ids = due_inboxes(session, limit=BATCH_SIZE, after=start, skip_tenants=skipped)
        return dict(sorted(find_tenant_ids(session, ids).items())) if ids else {}

    turns = _take_turns(job, list_due)
    due = turns.first
    # Continue after a full batch, so that busy inboxes with low ids cannot starve the others.
    job.cursors[b""] = due[-1] if len(due) == BATCH_SIZE else b""
    moved = failed = 0
    for recipient_id in turns:
        try:
            moved += job.database.run(partial(run_due, recipient_id=recipient_id))
        except (RestanteError, SQLAlchemyError) as error:
            failed += 1
            _warn(
                "Could not process an inbox's expired leases and due events.",
                "timers_failed",
                error,
                recipient=recipient_id.hex(),
            )
    more = moved > 0 if len(due) == BATCH_SIZE else bool(after)
    more |= turns.is_cut_short and moved > 0
    return {"inboxes": len(due), "moved": moved, "failed": failed, "more": int(more)}


def _take_turns(
    job: PeriodicJob, list_due: Callable[[Session, Sequence[bytes]], Mapping[bytes, bytes]]
) -> Turns[bytes]:
    return Turns(
        lambda skipped: job.database.run(lambda session: list_due(session, skipped)),
        BATCH_SIZE,
        timed=job.is_looping,
    )


def reroute_unread_assignments(job: PeriodicJob) -> JobResult:
    """Reroute the assignments that their agents have not read in time."""
    turns = _take_turns(
        job, lambda s, skipped: due_assignments(s, limit=BATCH_SIZE, skip_tenants=skipped)
    )
    routed = failed = 0
    for assignment_id in turns:
        try:
            routed += job.database.run(partial(run_timer, assignment_id=assignment_id))
        except (RestanteError, SQLAlchemyError) as error:
            failed += 1
            _warn(
                "Could not reroute an overdue assignment.",
                "assignment_failed",
                error,
                id=assignment_id.hex(),
            )
    has_backlog = turns.is_cut_short or len(turns.first) == BATCH_SIZE
    return {"routed": routed, "failed": failed, "more": int(has_backlog and routed > 0)}


def end_throttle_hours(job: PeriodicJob) -> JobResult:
    """Notify the throttled agents whose hour is over."""
    ended = job.database.run(partial(end_hours, limit=BATCH_SIZE))
    return {"agents": ended, "more": int(ended == BATCH_SIZE)}


def escalate_unread_events(job: PeriodicJob) -> JobResult:
    """Escalate events that have stayed unread for longer than their project allows."""
    result = {"escalated": 0, "failed": 0, "more": 0}
    for policy in job.database.run(load_escalation_policies):
        after = job.cursors.pop(policy.project_id, b"")
        due = job.database.run(
            partial(inboxes_due_for_escalation, policy=policy, limit=BATCH_SIZE, after=after)
        )
        # Continue after a full batch, so that busy inboxes with low ids cannot starve the others.
        if len(due) == BATCH_SIZE:
            job.cursors[policy.project_id] = due[-1]
        for recipient_id in due:
            try:
                escalated = job.database.run(
                    partial(escalate, policy=policy, recipient_id=recipient_id)
                )
            except (RestanteError, SQLAlchemyError) as error:
                result["failed"] += 1
                _warn(
                    "Could not escalate an inbox's events.",
                    "escalation_failed",
                    error,
                    agent=recipient_id.hex(),
                )
                continue
            result["escalated"] += escalated.events
            result["more"] |= int(escalated.has_more or len(due) == BATCH_SIZE)
    return result


def advance_triage_job(job: PeriodicJob) -> JobResult:
    """Process one batch of a bulk job, such as a redrive, then let the next tenant's run."""

    def lease_next(session: Session) -> bytes | None:
        last = job.cursors.get(b"", b"")
        for tenant_id in sorted(tenants_with_due_jobs(session), key=lambda t: (t <= last, t)):
            if (leased := lease_job(session, tenant_id)) is not None:
                job.cursors[b""] = tenant_id
                return leased
        return None

    job_id = job.database.run(lease_next)
    if job_id is None:
        return {"events": 0}
    total, processed = 0, 1
    turn_ends_at = time.monotonic() + TURN_SECONDS
    while processed and total < BATCH_SIZE and not job.is_stopping:
        size = min(JOB_BATCH_SIZE, BATCH_SIZE - total)
        try:
            processed = job.database.run(
                partial(run_batch, job_id=job_id, limit=size, erase=erase_agent_batch)
            )
        except BatchConflict:
            continue
        total += processed
        if job.is_looping and time.monotonic() >= turn_ends_at:
            break
    if processed:
        job.database.run(partial(release_job, job_id=job_id))
    return {"events": total, "more": 1}


def rotate_server_keys(job: PeriodicJob) -> JobResult:
    """Rotate the server keys that are too old, if a rotation schedule is configured."""
    schedule = job.database.context.key_schedule
    if schedule is None:
        return {"created": 0}
    return {"created": job.database.run(lambda session: rotate_due_keys(session, schedule))}


def sweep_streams(job: PeriodicJob, streams: OpenStreams[Claims]) -> JobResult:
    """Notify streams again while events are waiting, which also repairs lost notifications."""
    now = streams.clock()
    due = [(s, sweep_at) for s in streams.all() if (sweep_at := s.sweep_at) <= now and not s.ending]
    more, due = len(due) > MAX_SWEPT_STREAMS, due[:MAX_SWEPT_STREAMS]
    pairs = {(s.recipient_id, p) for s, _ in due for p in s.project_ids}
    inboxes = job.database.run(lambda session: sweep_inboxes(session, pairs)) if pairs else {}
    notified = 0
    for stream, sweep_at in due:
        if stream.sweep_at == sweep_at:  # Otherwise another sweep was requested during the query.
            stream.back_off(now)
        notifications = [
            Notification(stream.recipient_id, project_id, inbox.head)
            for project_id in stream.project_ids
            if (inbox := inboxes.get((stream.recipient_id, project_id))) is not None
            and (inbox.has_work or inbox.head > stream.head)
        ]
        for notification in notifications:
            notified += stream.deliver(notification)
    return {"swept": len(due), "notified": notified, "more": int(more)}


def save_presence(job: PeriodicJob, presence: PresenceBuffer) -> JobResult:
    """Write the last-seen time of the agents that this process has seen since the last pass."""
    agent_ids = presence.take()
    if agent_ids:
        job.database.run(lambda session: write_presence(session, agent_ids))
    return {"seen": len(agent_ids)}


def save_read_marks(job: PeriodicJob, buffer: ReadBuffer) -> JobResult:
    """Write buffered read marks. They stay in the buffer until the write has committed."""
    if marks := buffer.due():
        job.database.run(lambda session: write_marks(session, marks))
        buffer.confirm(marks)
    return {"inboxes": len(marks), "more": int(len(marks) == FLUSH_INBOXES)}


def flush_read_marks(job: PeriodicJob, buffer: ReadBuffer) -> None:
    """Write all remaining read marks at shutdown."""
    try:
        while marks := buffer.due(throttled=False):
            job.database.run(lambda session: write_marks(session, marks))
            buffer.confirm(marks)
    except TRANSIENT_ERRORS as error:
        _warn("Could not save buffered read marks.", "read_marks_lost", error)


def save_refusals(job: PeriodicJob, refusals: RefusalCounter) -> JobResult:
    """Write the counts of refused webhook deliveries that this process has held back."""
    return {"counts": refusals.save(job.database)}


def flush_refusals(job: PeriodicJob, refusals: RefusalCounter) -> None:
    """Write the remaining counts at shutdown, if the database is available."""
    with suppress(*TRANSIENT_ERRORS):
        refusals.save(job.database)


def save_audit_summaries(job: PeriodicJob, repeats: RepeatSummarizer) -> JobResult:
    """Write the summaries of repeated audit entries when their window is over."""
    return {"summaries": repeats.end_window(job.database) if repeats.is_due else 0}


def flush_audit_summaries(job: PeriodicJob, repeats: RepeatSummarizer) -> None:
    """Write the remaining summaries at shutdown."""
    try:
        repeats.end_window(job.database)
    except TRANSIENT_ERRORS as error:
        _warn("Could not save the summaries of repeated audit entries.", "summaries_lost", error)


def advance_checkpoint(job: PeriodicJob, folder: Path, database_url: str) -> JobResult:
    """Advance a counter in the database and on disk, so that a restored backup is detected.

    If the database is behind the file, the pass fails and the next `serve` refuses to start.
    """
    incarnation.check_seen(folder, database_url, job.database.run(incarnation.current))
    current = job.database.run(incarnation.advance)
    incarnation.save_seen(folder, database_url, current)
    return {"checkpoint": current.checkpoint}


def _warn(message: str, verb: str, error: Exception, **fields: str) -> None:
    log.warning(message, extra={"verb": verb, **fields, "error": type(error).__name__})


# Jobs that run once per host.
TIMERS_JOB = JobSchedule("timers", 1.0, run_inbox_timers, due_columns=TIMER_COLUMNS)
ASSIGNMENTS_JOB = JobSchedule(
    "assignments", 1.0, reroute_unread_assignments, due_columns=[assignment.c.due_at]
)
THROTTLES_JOB = JobSchedule(
    "throttles", 1.0, end_throttle_hours, due_columns=[principal.c.claim_hour_ends_at]
)
ESCALATIONS_JOB = JobSchedule("escalations", 5.0, escalate_unread_events)
TRIAGE_JOB = JobSchedule("triage", 0.5, advance_triage_job, due_columns=[triage_job.c.due_at])
KEY_ROTATION_JOB = JobSchedule("key_rotation", 60.0, rotate_server_keys)

# Jobs that run in every web process.
SWEEPER_JOB = JobSchedule("sweeper", 0.5, sweep_streams)
PRESENCE_JOB = JobSchedule("presence", 1.0, save_presence)
READ_MARKS_JOB = JobSchedule("read_marks", 0.5, save_read_marks, on_stop=flush_read_marks)
REFUSALS_JOB = JobSchedule("source_refusals", 1.0, save_refusals, on_stop=flush_refusals)
AUDIT_JOB = JobSchedule("audit_summaries", 5.0, save_audit_summaries, on_stop=flush_audit_summaries)
CHECKPOINT_JOB = JobSchedule("watermark", 60.0, advance_checkpoint)
