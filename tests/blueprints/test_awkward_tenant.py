"""Every route does a bounded amount of work, whatever a tenant has stored.

A step is a call of a Python or built-in function.
"""

from __future__ import annotations

import pytest

from restante.context import PAGE_BYTES
from tests.blueprints.support.awkward_tenant import SHAPES, AwkwardTenant, read_response
from tests.blueprints.support.steps import count_steps
from tests.support.world import World

MAX_STEPS = 4_000_000
STEPS_PER_SENT_BYTE = 2
"""A large batch may cost more, in proportion to its own body."""
MAX_RESPONSE_BYTES = PAGE_BYTES + 256 * 1024


@pytest.mark.long_simulation(reason="fills a very large tenant, and profiles every route")
@pytest.mark.timeout(600)
def test_work_of_every_route_is_bounded(world: World) -> None:
    over_budget = []
    for name, request in AwkwardTenant(world, list(SHAPES.values())).iter_requests():
        with count_steps(world) as steps:
            status, sent, size = read_response(request)
        assert status < 500, name
        if steps.total > MAX_STEPS + STEPS_PER_SENT_BYTE * sent or size > MAX_RESPONSE_BYTES:
            over_budget.append(f"{name}: {steps}, {size} bytes")
    assert not over_budget, "\n".join(over_budget)
