"""Count a request's steps, which are its calls of Python and built-in functions."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from types import SimpleNamespace
from unittest.mock import patch

from restante_server.fairness import scheduler
from tests.support.world import World

STEPS_PER_SECOND = 500_000


@dataclass
class Steps:
    """All steps, and the most that ran without a pause for other requests."""

    total: int = 0
    longest_hold: int = 0


@contextmanager
def count_steps(world: World) -> Iterator[Steps]:
    """Count steps, which also replace the scheduler's CPU time. Fail at a pause in a transaction."""
    steps, paused_at, pool = Steps(), 0, world.state.database.engine.pool
    connections = pool.checkedout()

    def count(_frame: object, kind: str, _argument: object) -> None:
        steps.total += kind in {"call", "c_call"}

    def pause(_seconds: float) -> None:
        nonlocal paused_at
        assert pool.checkedout() == connections, "The request paused in a transaction."
        steps.longest_hold = max(steps.longest_hold, steps.total - paused_at)
        paused_at = steps.total

    clock = SimpleNamespace(
        monotonic=time.monotonic, sleep=pause, thread_time=lambda: steps.total / STEPS_PER_SECOND
    )
    with patch.multiple(scheduler, time=clock, is_module_patched=lambda _: True):
        sys.setprofile(count)
        try:
            yield steps
        finally:
            sys.setprofile(None)
    pause(0)
