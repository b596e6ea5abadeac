"""The job that publishes the occurrences of cron schedules."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence
from functools import partial
from itertools import chain

from restante.ids import Prefix, encode_id
from restante.schedules import occurrences
from restante.schedules.occurrences import Occurrence
from restante_server.jobs.base import Job, JobResult, log_failure
from restante_server.jobs.round_robin import RoundRobin

MAX_OCCURRENCES_PER_PASS = 2_000
MAX_RETRIES_PER_PASS = 20
"""Few enough that any number of delayed schedules cannot make the others late."""


def publish_due_occurrences(job: Job) -> JobResult:
    """Publish due occurrences in batches, and keep one failure from blocking the others."""
    list_batches = partial(_list_batches, job)
    round_robin = RoundRobin(list_batches, MAX_OCCURRENCES_PER_PASS, timed=job.is_looping, size=len)
    delayed = job.database.run(partial(occurrences.list_delayed, limit=MAX_RETRIES_PER_PASS))
    batches = chain(round_robin, ((occurrence,) for occurrence in delayed))
    counts = Counter(published=0, failed=0)
    skipped = [left for batch in batches if (left := _publish(job, batch, counts, wait=False))]
    if skipped:
        # A busy inbox may be locked at every attempt, so one batch at a time waits for it.
        job.run_blocking(partial(_publish, job, skipped[0], counts, wait=True))
    # Look for more at once only after progress, so that failing schedules cause no busy loop.
    return {**counts, "more": int(counts["published"] > 0)}


def _list_batches(job: Job, skipped: Sequence[bytes]) -> dict[tuple[Occurrence, ...], bytes]:
    """Return the due batches, each with the tenant whose turn it uses."""
    batches = job.database.run(
        partial(occurrences.list_due, limit=MAX_OCCURRENCES_PER_PASS, skip_tenants=skipped)
    )
    random.shuffle(batches)  # Several processes then work on different batches.
    return {tuple(batch): batch[0].tenant_id for batch in batches}


def _publish(
    job: Job, batch: Sequence[Occurrence], counts: Counter[str], *, wait: bool
) -> Sequence[Occurrence]:
    """Publish a batch, or else each of its occurrences alone. Return those that were skipped."""
    if job.is_stopping:
        return ()
    try:
        result = job.database.run(
            partial(occurrences.publish_occurrences, occurrences=batch, wait=wait), delivery=True
        )
    except Exception as error:  # noqa: BLE001 - Even a bug must not stop the other schedules.
        if len(batch) > 1:
            return [left for one in batch for left in _publish(job, [one], counts, wait=False)]
        _record_failure(job, batch[0], error)
        counts["failed"] += 1
        return ()
    counts["published"] += result.published
    return result.skipped


def _record_failure(job: Job, occurrence: Occurrence, error: Exception) -> None:
    """Pause or delay the schedule. If the database is unavailable, this ends the pass."""
    if not isinstance(error, occurrences.EXPECTED_ERRORS):
        message = "Could not publish the occurrence of a schedule."
        schedule_id = encode_id(Prefix.SCHEDULE, occurrence.schedule_id)
        log_failure(message, "occurrence_failed", error, id=schedule_id)
    job.database.run(partial(occurrences.record_failure, occurrence=occurrence, error=error))
