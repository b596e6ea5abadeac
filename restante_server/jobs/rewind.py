"""Check twice a second that the database has not lost commits, even while no request arrives."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from restante.storage.mysql.rewind import RewindDetector
from restante.storage.transaction import Database
from restante_server import metrics
from restante_server.jobs.base import TRANSIENT_ERRORS, BackgroundJob


class RewindCheckJob(BackgroundJob):
    """A job that runs an empty transaction, because every transaction includes the check.

    The other processes depend on this one to report its lost commits, so it never backs off.
    """

    name = "rewind_check"
    pause_seconds = 0.5

    def __init__(self, database: Database, detector: RewindDetector) -> None:
        super().__init__()
        self._database = database
        self._detector = detector

    def run_once(self) -> Mapping[str, int]:
        with suppress(*TRANSIENT_ERRORS):
            self._database.run(lambda _: None, wait=False)
        metrics.DATABASE_REWOUND.set(self._detector.is_rewound)
        return {"rewound": int(self._detector.is_rewound)}


def detect_rewinds(detector: RewindDetector, *databases: Database) -> list[BackgroundJob]:
    """Make a process's databases check for lost commits. Return the jobs to run on the first."""
    for database in databases:
        database.detect_rewinds(detector)
    is_sqlite = databases[0].engine.dialect.name == "sqlite"
    return [] if is_sqlite else [RewindCheckJob(databases[0], detector)]
