"""A maintenance process whose clock the test sets: it publishes schedules at each time on stdin."""

from __future__ import annotations

import sys
from datetime import datetime

from restante.storage.clock import database_now
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server.jobs.base import Job
from restante_server.jobs.occurrences import publish_due_occurrences


def main(database_url: str) -> None:
    database = Database(make_engine(database_url))
    job = Job(database, "schedules", 0, publish_due_occurrences)
    for line in sys.stdin:
        database.clock_offset += datetime.fromisoformat(line.strip()) - database.run(database_now)
        sys.stdout.write(f"{job.run_once()['published']}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main(sys.argv[1])
