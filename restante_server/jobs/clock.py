"""The job that lets work continue after the database's clock was ahead."""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import datetime, timedelta
from functools import partial

from sqlalchemy.orm import Session

from restante.lifecycle import Trigger
from restante.operations import clock_repair
from restante.schedules.occurrences import correct_schedules
from restante.storage.clock import database_now
from restante_server.jobs.base import Job, JobResult, log

FULL_CHECK_SECONDS = 600
STEADY_SECONDS = 300
MIN_STEP = timedelta(minutes=1)

_REPAIRS: dict[str, Callable[[Session], int]] = {
    "samples": clock_repair.delete_future_samples,
    "leases": partial(clock_repair.end_future_waits, trigger=Trigger.REVOKE),
    "retry_delays": partial(clock_repair.end_future_waits, trigger=Trigger.RETRY),
    **{str(c): partial(clock_repair.reset_column, column=c) for c in clock_repair.MAX_LEAD_SECONDS},
}


class ClockChecker:
    """Corrects a page of schedules in each pass, and all other times once the clock is steady.

    A step back can be a brief fault, and only the correction of a schedule can be undone. The other
    repairs therefore wait for `STEADY_SECONDS` after the start and after each step. They also run
    every `FULL_CHECK_SECONDS`, because a jump can begin and end between two passes.
    """

    def __init__(self) -> None:
        self._after = b""
        self._origin = datetime(1, 1, 1)  # The database's time at monotonic time zero.
        self._repair_at = 0.0

    def run(self, job: Job) -> JobResult:
        """Correct one batch of each kind of time, and log what was wrong."""
        run, counts = job.database.run, dict[str, int]()
        counts["schedules"], self._after = run(
            partial(correct_schedules, after=self._after, limit=clock_repair.BATCH_SIZE)
        )
        if run(self._is_repair_due):
            counts |= {name: run(partial(self._repair, name=name)) for name in _REPAIRS}
            if not any(counts.values()):
                self._repair_at = time.monotonic() + FULL_CHECK_SECONDS
        if wrong := ", ".join(f"{name}: {n}" for name, n in counts.items() if n):
            message = "Corrected times that were too far in the future. Check the database's clock."
            log.warning(message, extra={"tag": "clock_corrected", "reason": wrong})
        return {"corrected": sum(counts.values()), "more": int(any(counts.values()))}

    def _is_repair_due(self, session: Session) -> bool:
        """Postpone the repairs if the database's clock has stepped, and return whether they are due."""
        origin = database_now(session) - timedelta(seconds=time.monotonic())
        if abs(origin - self._origin) > MIN_STEP:
            self._origin, self._repair_at = origin, time.monotonic() + STEADY_SECONDS
        return time.monotonic() >= self._repair_at

    def _repair(self, session: Session, name: str) -> int:
        # After a failover, this transaction can have another clock than the previous one.
        return _REPAIRS[name](session) if self._is_repair_due(session) else 0
