"""Every route does a bounded amount of work, whatever a tenant has stored.

A step is a call of a Python or built-in function. The `awkward` benchmark measures CPU time.
"""

from __future__ import annotations

import sys
from types import FrameType

import pytest

from restante.context import PAGE_BYTES
from restante.cooperation import set_checkpoint_handler
from tests.blueprints.support.awkward_tenant import SHAPES, AwkwardTenant, Request, read_response
from tests.blueprints.support.world import World

MAX_STEPS = 4_000_000
STEPS_PER_SENT_BYTE = 2
"""A large batch may cost more, in proportion to its own body."""
MAX_STEPS_WITHOUT_PAUSE = 800_000
"""Werkzeug takes 750,000 cheap steps to decode a form with the largest payload."""
MAX_RESPONSE_BYTES = PAGE_BYTES + 256 * 1024


class StepCounter:
    """The steps of one request. Other requests can run at a checkpoint and during a query."""

    def __init__(self, request: Request) -> None:
        self.steps = self.longest = self._paused_at = 0
        set_checkpoint_handler(self._pause)
        sys.setprofile(self._count)
        try:
            self.status, self.sent, self.size = read_response(request)
        finally:
            sys.setprofile(None)
            set_checkpoint_handler(None)
        self._pause()

    def _count(self, frame: FrameType, event: str, _: object) -> None:
        if event in {"call", "c_call"}:
            self.steps += 1
            if frame.f_code.co_name == "do_execute":
                self._pause()

    def _pause(self) -> None:
        self.longest, self._paused_at = max(self.longest, self.steps - self._paused_at), self.steps


@pytest.mark.slow
def test_work_of_every_route_is_bounded(world: World) -> None:
    over_budget = []
    for name, request in AwkwardTenant(world, list(SHAPES.values())).iter_requests():
        work = StepCounter(request)
        assert work.status < 500, name
        if (
            work.steps > MAX_STEPS + STEPS_PER_SENT_BYTE * work.sent
            or work.longest > MAX_STEPS_WITHOUT_PAUSE
            or work.size > MAX_RESPONSE_BYTES
        ):
            over_budget.append(f"{name}: {vars(work)}")
    assert not over_budget, "\n".join(over_budget)
