"""The job that measures each tenant's usage of its quotas."""

from __future__ import annotations

from collections.abc import Mapping

from restante.quotas.volume import MEASURE_SECONDS
from restante.stats.usage import UsageMeter
from restante.storage.transaction import Database
from restante_server.jobs.base import BackgroundJob

MIN_PAUSE_FACTOR = 3
"""The minimum pause after a pass, as a multiple of the pass's duration."""


class UsageJob(BackgroundJob):
    """A job that stores the usage against which publishing checks a tenant's quotas."""

    name = "quota_usage"
    pause_seconds = MEASURE_SECONDS

    def __init__(self, database: Database) -> None:
        super().__init__()
        self._meter = UsageMeter(database)

    def next_pause(self, took_seconds: float) -> float:
        """Limit the job to a quarter of the time, however much data there is."""
        return max(super().next_pause(took_seconds), MIN_PAUSE_FACTOR * took_seconds)

    def run_once(self) -> Mapping[str, int]:
        return self._meter.measure(self._stopping.is_set)
