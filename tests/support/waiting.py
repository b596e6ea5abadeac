"""Waiting for a condition instead of sleeping."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")
PATIENCE_SECONDS = 30.0
"""A bound for what never comes, generous: how quick something is, no test says."""


class WaitTimeout(AssertionError):
    """A condition did not become true before the timeout."""


def wait_until(
    condition: Callable[[], T],
    what: str,
    *,
    timeout_seconds: float = PATIENCE_SECONDS,
    interval_seconds: float = 0.01,
) -> T:
    """Return the condition's first truthy value, or raise WaitTimeout that names `what`.

    The polling interval doubles up to a quarter of a second.
    """
    end = time.monotonic() + timeout_seconds
    while True:
        answer = condition()
        if answer:
            return answer
        left = end - time.monotonic()
        if left <= 0:
            raise WaitTimeout(
                f"Timed out after {timeout_seconds:g} s. Waiting for: {what}. Last result: "
                f"{answer!r}"
            )
        time.sleep(min(interval_seconds, left))
        interval_seconds = min(interval_seconds * 2, 0.25)
