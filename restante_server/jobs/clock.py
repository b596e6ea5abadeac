"""The job that lets work continue after the database's clock was ahead."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

from restante.lifecycle import Trigger
from restante.operations import clock_repair
from restante.schedules.occurrences import correct_schedules
from restante.session import Session
from restante_server.jobs.base import Job, JobResult, log

FULL_CHECK_SECONDS = 600

_REPAIRS: dict[str, Callable[[Session], int]] = {
    "leases": partial(clock_repair.end_future_waits, trigger=Trigger.REVOKE),
    "retry_delays": partial(clock_repair.end_future_waits, trigger=Trigger.RETRY),
    **{str(c): partial(clock_repair.reset_column, column=c) for c in clock_repair.MAX_LEAD_SECONDS},
}


class ClockChecker:
    """Checks the samples and a page of schedules in each pass, which is cheap.

    It checks all other times if these were wrong, and also every `FULL_CHECK_SECONDS`, because a
    jump can be too brief to leave a sample.
    """

    def __init__(self) -> None:
        self._after = b""
        self._full_check_at = 0.0

    def run(self, job: Job) -> JobResult:
        """Correct one batch of each kind of time, and log what was wrong."""
        run = job.database.run
        counts = {"samples": run(clock_repair.delete_future_samples)}
        counts["schedules"], self._after = run(
            partial(correct_schedules, after=self._after, limit=clock_repair.BATCH_SIZE)
        )
        if any(counts.values()) or time.monotonic() >= self._full_check_at:
            self._full_check_at = 0.0  # After an error or a correction, the next pass checks again.
            counts |= {name: run(repair) for name, repair in _REPAIRS.items()}
            if wrong := ", ".join(f"{name}: {n}" for name, n in counts.items() if n):
                message = (
                    "Corrected times that were too far in the future. Check the database's clock."
                )
                log.warning(message, extra={"verb": "clock_corrected", "reason": wrong})
            else:
                self._full_check_at = time.monotonic() + FULL_CHECK_SECONDS
        return {"corrected": sum(counts.values()), "more": int(any(counts.values()))}
