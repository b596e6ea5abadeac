"""Create one background job by its name, configured as the server configures it."""

from __future__ import annotations

from unittest.mock import Mock

from restante.storage.transaction import Database
from restante_server.jobs.base import Job
from restante_server.jobs.runtime import make_maintenance_jobs, make_process_jobs


def make_job(name: str, database: Database, **state: object) -> Job:
    """Return a new job. For a job of a web process, pass the fields of `AppState` that it uses."""
    jobs = make_process_jobs(database, Mock(**state)) if state else make_maintenance_jobs(database)
    return {job.name: job for job in jobs}[name]
