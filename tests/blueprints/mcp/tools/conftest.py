from __future__ import annotations

import threading
from collections.abc import Callable

import pytest

from restante.notifications.hub import Subscription
from tests.blueprints.support.mcp_model import ToolCaller
from tests.blueprints.support.waits import WhileWaiting
from tests.support.world import Caller, World


@pytest.fixture
def model(alice: Caller) -> ToolCaller:
    """A model that is connected as alice."""
    return ToolCaller(alice)


@pytest.fixture
def admin(world: World) -> Caller:
    return world.service("acme", "admin", ["tenant:agents:write"])


@pytest.fixture
def while_waiting(world: World, monkeypatch: pytest.MonkeyPatch) -> WhileWaiting:
    """Run an action in another thread when a tool first waits. Returns the timeouts of all waits."""
    wait = Subscription.wait

    def schedule(action: Callable[[], object]) -> list[float]:
        timeouts: list[float] = []

        def act_and_wait(subscription: Subscription, timeout_seconds: float) -> bool:
            if timeout_seconds <= 0:
                return False
            timeouts.append(timeout_seconds)
            if len(timeouts) == 1:
                assert world.state.database.engine.pool.checkedout() == 0
                thread = threading.Thread(target=action)
                thread.start()
                thread.join()
            return wait(subscription, timeout_seconds)

        monkeypatch.setattr(Subscription, "wait", act_and_wait)
        return timeouts

    return schedule
