"""The jobs of the scenario `jobs`. Each step of a job, and its end, has an id in a `HandlerLog`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from bench.harness.clients import build_result

JOBS_AT_ONCE = 16

Record = Callable[[Any], None]


class JobShape(NamedTuple):
    """What a worker does for each job.

    Attributes:
        steps: The number of steps.
        text: The text in each step's result, which adds about 20 bytes of JSON to it.
        parallel: Whether all steps start at once, instead of one after another.

    """

    steps: int
    text: str
    parallel: bool

    @property
    def ids_per_job(self) -> int:
        return self.steps + 1

    def run_step(self, record: Record, job: Mapping[str, Any], step: int) -> dict[str, Any]:
        """Record a step, and return its result."""
        number = job["id"] * self.ids_per_job + step
        record({"id": number})
        return {"id": number, "text": self.text}

    def finish_job(self, record: Record, job: Mapping[str, Any]) -> dict[str, Any]:
        """Record that the last step has returned, and return the job's result."""
        record({"id": job["id"] * self.ids_per_job + self.steps})
        return build_result(job)


SEQUENTIAL = JobShape(steps=20, text="x" * 80, parallel=False)
PARALLEL = JobShape(steps=200, text="x" * 980, parallel=True)
