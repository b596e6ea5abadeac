"""Every route does a bounded amount of work, whatever a tenant has stored.

A step is a call of a Python or built-in function.
"""

from __future__ import annotations

import sys
from typing import NamedTuple

import pytest

from restante.context import PAGE_BYTES
from tests.blueprints.support.awkward_tenant import SHAPES, AwkwardTenant, Request, read_response
from tests.blueprints.support.world import World

MAX_STEPS = 4_000_000
STEPS_PER_SENT_BYTE = 2
"""A large batch may cost more, in proportion to its own body."""
MAX_RESPONSE_BYTES = PAGE_BYTES + 256 * 1024


class Work(NamedTuple):
    status: int
    sent: int
    size: int
    steps: int


def measure(request: Request) -> Work:
    """Send a request and count its steps."""
    steps = 0

    def count(_frame: object, kind: str, _argument: object) -> None:
        nonlocal steps
        steps += kind in {"call", "c_call"}

    sys.setprofile(count)
    try:
        response = read_response(request)
    finally:
        sys.setprofile(None)
    return Work(*response, steps)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_work_of_every_route_is_bounded(world: World) -> None:
    over_budget = []
    for name, request in AwkwardTenant(world, list(SHAPES.values())).iter_requests():
        work = measure(request)
        assert work.status < 500, name
        if (
            work.steps > MAX_STEPS + STEPS_PER_SENT_BYTE * work.sent
            or work.size > MAX_RESPONSE_BYTES
        ):
            over_budget.append(f"{name}: {work}")
    assert not over_budget, "\n".join(over_budget)
