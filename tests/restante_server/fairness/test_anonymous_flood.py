"""An anonymous flood leaves time for tenants, even if it uses a single connection."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from restante.semaphore import ANONYMOUS, Owner
from restante_server.fairness import scheduler
from restante_server.fairness.scheduler import Scheduler, Ticket
from tests.support.clock import FakeClock

REQUESTS, REQUEST_SECONDS = 1000, 0.01


@pytest.mark.parametrize(
    ("pause_seconds", "has_tenant", "is_slowed"),
    [(0, True, True), (0.05, True, False), (0, False, False)],
    ids=["flood", "steady visitors", "flood of an unused server"],
)
def test_only_a_flood_beside_a_tenant_is_slowed(
    monkeypatch: pytest.MonkeyPatch,
    clock: FakeClock,
    pause_seconds: float,
    *,
    has_tenant: bool,
    is_slowed: bool,
) -> None:
    monkeypatch.setattr(
        scheduler, "time", Mock(monotonic=clock, sleep=clock.sleep, thread_time=lambda: 0.0)
    )
    shared, delayed_seconds = Scheduler(connections=1, max_body_bytes=1, on_wait=Mock()), 0.0
    for _ in range(REQUESTS):
        if has_tenant:
            shared.mark_active(b"tenant")
        ticket = Ticket(shared, Owner(ANONYMOUS, "address"))
        ticket.acquire_permit()
        clock.sleep(REQUEST_SECONDS)
        finished_at = clock()
        ticket.delay_anonymous_flood()
        delayed_seconds += clock() - finished_at
        ticket.close()
        clock.sleep(pause_seconds)
    if is_slowed:
        assert delayed_seconds > 3 * REQUESTS * REQUEST_SECONDS
    else:
        assert delayed_seconds == 0
