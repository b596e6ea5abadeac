"""The job of the scenario `jobs`. Each of its steps, and its end, has an id in a `HandlerLog`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from bench.harness.clients import build_result

STEPS = 20
IDS_PER_JOB = STEPS + 1
JOBS_AT_ONCE = 16
STEP_TEXT = "x" * 80
"""Makes a step's result about 100 bytes of JSON."""


def run_step(record: Callable[[Any], None], job: Mapping[str, Any], step: int) -> dict[str, Any]:
    """Record a step, and return its result."""
    number = job["id"] * IDS_PER_JOB + step
    record({"id": number})
    return {"id": number, "text": STEP_TEXT}


def finish_job(record: Callable[[Any], None], job: Mapping[str, Any]) -> dict[str, Any]:
    """Record that the last step has returned, and return the job's result."""
    record({"id": job["id"] * IDS_PER_JOB + STEPS})
    return build_result(job)
