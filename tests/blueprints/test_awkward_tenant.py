"""Every route does a bounded amount of work, whatever a tenant has stored.

A step is a call of a Python or built-in function. The `awkward` benchmark measures CPU time.
"""

from __future__ import annotations

import sys
from itertools import pairwise
from typing import NamedTuple

import pytest
from sqlalchemy import Engine, event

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


class Work(NamedTuple):
    status: int
    sent: int
    size: int
    steps: int
    longest: int


def measure(request: Request, engine: Engine) -> Work:
    """Send a request and count its steps. Others can run at a checkpoint and during a query."""
    steps, pauses = 0, [0]

    def count(_frame: object, kind: str, _argument: object) -> None:
        nonlocal steps
        steps += kind in {"call", "c_call"}

    def pause(*_: object) -> None:
        pauses.append(steps)

    set_checkpoint_handler(pause)
    event.listen(engine, "before_cursor_execute", pause)
    sys.setprofile(count)
    try:
        response = read_response(request)
    finally:
        sys.setprofile(None)
        event.remove(engine, "before_cursor_execute", pause)
        set_checkpoint_handler(None)
    return Work(*response, steps, max(end - start for start, end in pairwise([*pauses, steps])))


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_work_of_every_route_is_bounded(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    # With a clock that always returns zero and no interval, every checkpoint is a pause.
    monkeypatch.setattr("restante.cooperation.perf_counter", float)
    monkeypatch.setattr("restante.cooperation.HANDLER_INTERVAL_SECONDS", 0.0)
    over_budget = []
    for name, request in AwkwardTenant(world, list(SHAPES.values())).iter_requests():
        work = measure(request, world.state.database.engine)
        assert work.status < 500, name
        if (
            work.steps > MAX_STEPS + STEPS_PER_SENT_BYTE * work.sent
            or work.longest > MAX_STEPS_WITHOUT_PAUSE
            or work.size > MAX_RESPONSE_BYTES
        ):
            over_budget.append(f"{name}: {work}")
    assert not over_budget, "\n".join(over_budget)
