"""Replace the wait for an outcome with a step of the test, so that no test needs threads."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy.pool import QueuePool

from blueprints.api_common import long_polling
from restante.notifications.hub import Subscription
from tests.support.clock import FakeClock
from tests.support.world import Caller, World

Step = Callable[[], object]
WhileWaiting = Callable[[Step], list[float]]


class Waits:
    """Runs one of `steps` in each wait. A wait that gets no notification lasts its whole time."""

    def __init__(self, world: World) -> None:
        self.world, self.clock = world, FakeClock(0)
        self.steps: list[Step] = []
        self.notified: list[bool] = []

    def wait(self, subscription: Subscription, seconds: float) -> None:
        pool = self.world.state.database.engine.pool
        assert not isinstance(pool, QueuePool) or pool.checkedout() == 0
        if self.steps:
            self.steps.pop(0)()
        self.notified.append(subscription.consume())
        if not self.notified[-1]:
            self.clock.now += seconds
            self.world.pass_time(seconds)

    def get(self, caller: Caller, path: str, *steps: Step) -> Any:
        self.steps = list(steps)
        return caller.get(f"{path}?wait_seconds=20")


def replace_waits(world: World, monkeypatch: pytest.MonkeyPatch) -> Waits:
    """Make every wait of the application run the next step."""
    made = Waits(world)
    monkeypatch.setattr(long_polling, "time", made.clock)

    def wait(subscription: Subscription, seconds: float) -> None:
        made.wait(subscription, seconds)

    monkeypatch.setattr(Subscription, "wait", wait)
    return made
