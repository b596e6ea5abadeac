"""The job that publishes the occurrences of cron schedules."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import chain

from restante.schedules.occurrences import (
    EXPECTED_ERRORS,
    Occurrence,
    list_delayed,
    list_due,
    publish_occurrences,
    record_failure,
)
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.schedules import schedule
from restante.storage.transaction import Database
from restante_server.jobs.base import TRANSIENT_ERRORS, BackgroundJob, log
from restante_server.jobs.turns import Turns

MAX_OCCURRENCES_PER_PASS = 2_000
MAX_RETRIES_PER_PASS = 20
"""Few enough that any number of delayed schedules cannot make the others late."""


class OccurrenceJob(BackgroundJob):
    """A job that publishes due occurrences in batches, and keeps one failure from blocking others."""

    name = "schedules"
    pause_seconds = 0.5
    due_columns = (schedule.c.due_at,)

    def __init__(self, database: Database) -> None:
        super().__init__()
        self._database = database

    def run_once(self) -> Mapping[str, int]:
        turns = Turns(self._list_batches, MAX_OCCURRENCES_PER_PASS, timed=self.is_looping, size=len)
        delayed = self._database.run(partial(list_delayed, limit=MAX_RETRIES_PER_PASS))
        batches = chain(turns, ((occurrence,) for occurrence in delayed))
        counts = Counter(published=0, failed=0)
        skipped = [left for batch in batches if (left := self._publish(batch, counts, wait=False))]
        if skipped:
            # A busy inbox may be locked at every attempt, so one batch per pass waits for it.
            self._publish(skipped[0], counts, wait=True)
        # Look for more at once only after progress, so that failing schedules cause no busy loop.
        return {**counts, "more": int(counts["published"] > 0)}

    def _list_batches(self, skipped: Sequence[bytes]) -> dict[tuple[Occurrence, ...], bytes]:
        """Return the due batches, each with the tenant whose turn it uses."""
        batches = self._database.run(
            partial(list_due, limit=MAX_OCCURRENCES_PER_PASS, skip_tenants=skipped)
        )
        random.shuffle(batches)  # Several processes then work on different batches.
        return {tuple(batch): batch[0].tenant_id for batch in batches}

    def _publish(
        self, batch: Sequence[Occurrence], counts: Counter[str], *, wait: bool
    ) -> Sequence[Occurrence]:
        """Publish a batch, or else each of its occurrences alone. Return those that were skipped."""
        if self._stopping.is_set():
            return ()
        try:
            result = self._database.run(partial(publish_occurrences, occurrences=batch, wait=wait))
        except Exception as error:  # noqa: BLE001 - Even a bug must not stop the other schedules.
            if len(batch) > 1:
                return [left for one in batch for left in self._publish([one], counts, wait=False)]
            self._record_failure(batch[0], error)
            counts["failed"] += 1
            return ()
        counts["published"] += result.published
        return result.skipped

    def _record_failure(self, occurrence: Occurrence, error: Exception) -> None:
        """Pause or delay the schedule. If the database is unavailable, this ends the pass."""
        if not isinstance(error, EXPECTED_ERRORS):
            log.warning(
                "Could not publish the occurrence of a schedule.",
                extra={
                    "verb": "occurrence_failed",
                    "id": encode_id(Prefix.SCHEDULE, occurrence.schedule_id),
                    "error": type(error).__name__,
                },
                exc_info=None if isinstance(error, TRANSIENT_ERRORS) else error,
            )
        self._database.run(partial(record_failure, occurrence=occurrence, error=error))
