"""Run a bulk job in a command, so that it also finishes when no server is running."""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial

from restante.accounts.admin import AdminCaller
from restante.bulk import jobs
from restante.bulk.runner import BatchConflict, run_batch
from restante.erasure.agents import erase_agent_batch
from restante.models.bulk import BulkJob, JobState
from restante.storage.transaction import Database
from restante_server.cli.progress import Progress

WAIT_SECONDS = 0.05
"""The pause before checking again on a job that has just sent its test event."""
QUICK_CANARY_CHECKS = 100
CANARY_WAIT_SECONDS = 1.0
"""The pause after QUICK_CANARY_CHECKS checks on the test event, because its agent may be offline."""
CANARY_NOTICE = (
    "The job waits until the agent completes the test event, also if the agent is offline. "
    "Press Ctrl-C to stop the job."
)


def finish_job(
    database: Database, admin: AdminCaller, job_id: bytes, progress: Progress
) -> BulkJob:
    """Process a job until it ends or Ctrl-C stops it. A server may process some of its batches."""
    read_job = partial(jobs.read_job, admin=admin, job_id=job_id)
    canary_checks = 0
    try:
        while (job := database.run(read_job)).state is JobState.RUNNING:
            progress.update(job.done + job.skipped, total=job.total)
            started_at, processed = time.monotonic(), 0
            with suppress(BatchConflict):
                processed = database.run(partial(run_batch, job_id=job_id, erase=erase_agent_batch))
            canary_checks = canary_checks + 1 if job.awaits_canary else 0
            if canary_checks == QUICK_CANARY_CHECKS:
                progress.print_line(CANARY_NOTICE)
            if not processed:
                is_slow = canary_checks >= QUICK_CANARY_CHECKS
                time.sleep(CANARY_WAIT_SECONDS if is_slow else WAIT_SECONDS)
            elif database.engine.dialect.name == "sqlite":
                time.sleep(time.monotonic() - started_at)  # Share the write lock with a server.
    except KeyboardInterrupt:
        # A server would otherwise finish the job.
        job = database.run(partial(jobs.cancel_job, admin=admin, job_id=job_id))
    return job
