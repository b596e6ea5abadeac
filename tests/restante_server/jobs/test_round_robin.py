"""Test that one tenant's backlog does not delay another tenant's background work."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from restante.lifecycle import State
from restante_server.jobs import passes
from restante_server.jobs.round_robin import TIME_SLICE_SECONDS, RoundRobin
from tests.support.clock import FakeClock
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import Tenant, make_tenant, pass_time
from tests.support.jobs import make_job

pytestmark = pytest.mark.quick

DUE = {"a1": b"a", "a2": b"a", "a3": b"a", "a4": b"a", "b1": b"b", "b2": b"b"}


def list_three(skipped: Sequence[bytes]) -> dict[str, bytes]:
    return dict([item for item in DUE.items() if item[1] not in skipped][:3])


def test_tenant_behind_a_backlog_gets_its_turns() -> None:
    turns = RoundRobin(list_three, 3, timed=False)
    assert list(turns) == ["a1", "b1", "a2", "b2", "a3"]
    assert not turns.is_cut_short


def test_slow_tenant_is_left_for_the_next_pass() -> None:
    clock, served = FakeClock(0), []
    turns = RoundRobin(list_three, 3, timed=True, clock=clock)
    for item in turns:
        served.append(item)
        clock.now += TIME_SLICE_SECONDS * item.startswith("a")
    assert served == ["a1", "b1", "b2"]
    assert turns.is_cut_short


def test_timers_of_another_tenant_run_in_the_first_pass(
    database: TestDatabase, tenant: Tenant, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(passes, "BATCH_SIZE", 2)
    for _ in range(5):
        tenant.agent().publish(delay_seconds=1.0)
    other = make_tenant(database, *tenant.projects).agent()
    event = other.publish(delay_seconds=5.0)
    pass_time(database, 6)
    assert make_job("timers", database).run_once()["moved"] == 3
    assert other.state(event.event_id) is State.CLAIMABLE
