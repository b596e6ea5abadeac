"""Test when tenants are paced and what they are charged, with a simulated clock."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import greenlet
import pytest

from restante.errors import Overloaded
from restante_server.fairness import cpu, scheduler
from restante_server.fairness.cpu import CpuMeter, CpuUsage
from restante_server.fairness.lanes import SHORT_QUEUE, LaneKind
from restante_server.fairness.load import ACTIVE_SECONDS, LoadTable, find_row
from restante_server.fairness.scheduler import Scheduler, Ticket
from restante_server.fairness.semaphore import ANONYMOUS, Owner

NOISY, QUIET = b"noisy", b"quiet"
MIB = 1024 * 1024


class Process:
    """A scheduler whose time and CPU usage the test sets."""

    def __init__(self, share: float = 0.25) -> None:
        self.now, self.usage = 100.0, CpuUsage(0, 0)
        self.refused: list[str] = []
        self.scheduler = Scheduler(
            connections=10,
            max_body_bytes=8 * MIB,
            share=share,
            on_wait=lambda queue, _, granted: None if granted else self.refused.append(queue),
            clock=lambda: self.now,
        )
        self.scheduler.cpu.read = lambda: self.usage

    def set_load(self, tenant: bytes, load: float) -> None:
        self.scheduler.loads.add(find_row(tenant), load, 100, self.now)
        self.scheduler.mark_active(tenant)

    def ticket(self, kind: LaneKind = LaneKind.NORMAL, principal: str = "agent") -> Ticket:
        return Ticket(self.scheduler, Owner(NOISY, principal), "route", kind)

    def start(self, kind: LaneKind = LaneKind.NORMAL) -> Ticket | None:
        """Return a running ticket, or None if it would have to wait."""
        ticket = self.ticket(kind)
        try:
            ticket.take_turn()
        except Overloaded:
            ticket.close()
            return None
        return ticket

    def count_starts(self, kind: LaneKind) -> int:
        return sum(self.start(kind) is not None for _ in range(50))


@pytest.fixture(autouse=True)
def _never_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduler, "MAX_WAIT_SECONDS", 0)


@pytest.fixture
def paced_process() -> Process:
    process = Process()
    process.set_load(NOISY, 1_000)
    process.set_load(QUIET, 0.2)
    return process


@pytest.mark.parametrize(
    ("noisy", "others", "share", "starts"),
    [
        pytest.param(64, [], 0.25, 50, id="alone"),
        pytest.param(64, [40, 50], 0.25, 50, id="among equals"),
        pytest.param(3, [0.01], 0.25, 50, id="modest"),
        pytest.param(64, [0.2], 1, 50, id="turned off"),
        pytest.param(64, [0.2], 0.25, 4, id="beside a light tenant"),
        pytest.param(64, [40, 50, 0.2, 60], 0.25, 4, id="among equals and a light tenant"),
    ],
)
def test_tenant_is_paced_only_beside_a_much_lighter_one(
    noisy: float, others: list[float], share: float, starts: int
) -> None:
    process = Process(share)
    process.set_load(NOISY, noisy)
    for number, load in enumerate(others):
        process.set_load(b"other %d" % number, load)
    assert process.count_starts(LaneKind.NORMAL) == starts


def test_requests_that_arrive_together_time_out_at_different_times(
    paced_process: Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scheduler, "MAX_WAIT_SECONDS", 10)
    wait = paced_process.ticket().lane.wait_to_start = Mock(return_value=False)
    paced_process.count_starts(LaneKind.NORMAL)
    timeouts = [call.kwargs["timeout"] for call in wait.call_args_list]
    assert 10 <= min(timeouts) < 11.5 < max(timeouts) <= 13


def test_anonymous_callers_are_paced_beside_a_busy_tenant() -> None:
    process = Process()
    process.scheduler.loads.add(find_row(ANONYMOUS), 16, 100, process.now)
    lane = process.scheduler.get_lane(ANONYMOUS, LaneKind.ANONYMOUS)
    assert not lane.is_paced()
    process.set_load(NOISY, 8)
    assert lane.is_paced()


def test_anonymous_callers_share_a_third_of_the_connections() -> None:
    connections = Process().scheduler.connections
    assert sum(connections.acquire(Owner(ANONYMOUS, n), timeout=0) for n in range(10)) == 3


def test_running_requests_make_a_tenant_heavy() -> None:
    process = Process()
    process.set_load(QUIET, 0.2)
    assert process.count_starts(LaneKind.NORMAL) == 50
    process.now += 0.2
    assert process.start() is None
    assert process.refused == ["normal"]


def test_requests_that_never_wait_make_a_tenant_heavy() -> None:
    process = Process()
    for _ in range(100):
        process.set_load(QUIET, 0)
        if (ticket := process.start()) is None:
            break
        process.now += 0.01
        process.usage = CpuUsage(process.usage.seconds + 0.01, 0)
        ticket.close()
    assert process.refused == ["normal"]


def test_fan_out_is_charged_for_what_it_stores(paced_process: Process) -> None:
    ticket = paced_process.start()
    ticket.record_write(8 * MIB)
    ticket.close()
    assert paced_process.start() is not None  # The same route is now bulk work, in another lane.
    assert ticket.lane.rests_until > paced_process.now
    assert paced_process.ticket().kind is LaneKind.BULK


def test_paced_lane_rests_three_times_as_long_as_it_ran(paced_process: Process) -> None:
    ticket = paced_process.start()
    paced_process.now += 0.1
    ticket.close()
    paced_process.now += 0.29
    assert paced_process.start() is None
    paced_process.now += 0.02
    assert paced_process.start()


def close_with_queue(ticket: Ticket, queued: int) -> None:
    ticket.lane.queued = queued
    ticket.close()
    ticket.lane.queued = 0


def test_lane_with_a_short_queue_rests_for_at_most_a_second(paced_process: Process) -> None:
    ticket = paced_process.start(LaneKind.BULK)
    paced_process.usage = CpuUsage(0.5, 0.5)
    close_with_queue(ticket, SHORT_QUEUE)
    assert ticket.lane.rests_until == paced_process.now + 1


@pytest.mark.parametrize(("kind", "starts"), [(LaneKind.SOURCE, True), (LaneKind.BULK, False)])
def test_only_a_delivery_ends_a_long_rest(
    paced_process: Process, kind: LaneKind, *, starts: bool
) -> None:
    def pass_a_second(_: float) -> None:
        paced_process.now += 1

    lane = paced_process.scheduler.get_lane(NOISY, kind)
    lane.rests_until, lane.is_paced = paced_process.now + 30, lambda: True
    lane._finished.wait = pass_a_second
    assert lane.wait_to_start(Owner(NOISY, "source"), timeout=10) is starts


def test_stall_costs_more_and_delays_only_its_own_lane(paced_process: Process) -> None:
    ticket = paced_process.start(LaneKind.BULK)
    paced_process.usage = CpuUsage(0.05, 0.05)
    close_with_queue(ticket, SHORT_QUEUE + 1)
    assert ticket.lane.rests_until == pytest.approx(paced_process.now + 10.15, abs=0.01)
    assert paced_process.start(LaneKind.BULK) is None
    assert paced_process.start(LaneKind.SETTLE)
    paced_process.ticket(principal="another").take_turn()


def test_rest_ends_when_the_light_tenant_is_idle(paced_process: Process) -> None:
    ticket = paced_process.ticket()
    ticket.read_body(lambda: bytes(8 * MIB), 8 * MIB)
    close_with_queue(ticket, SHORT_QUEUE + 1)
    assert paced_process.start(LaneKind.BULK) is None
    paced_process.now += ACTIVE_SECONDS + 0.1
    paced_process.set_load(NOISY, 1_000)
    assert paced_process.now < ticket.lane.rests_until
    assert paced_process.count_starts(LaneKind.BULK) == 4


def test_route_is_bulk_work_while_its_responses_are_large() -> None:
    process, kinds = Process(), []
    for size in (4 * MIB, 0, 0, 0, 0, 0):
        ticket = process.start()
        kinds.append(ticket.kind.value.label)
        ticket.close(size)
    assert kinds == ["normal", "bulk", "bulk", "bulk", "bulk", "normal"]


def test_large_body_is_not_read_without_memory() -> None:
    process = Process()
    process.scheduler.memory.force(Owner(NOISY, "agent"), 64 * MIB)
    with pytest.raises(Overloaded):
        process.ticket().read_body(lambda: pytest.fail("The body was read."), 8 * MIB)
    assert process.refused == ["memory"]
    Ticket(process.scheduler, Owner(QUIET, "agent"), "route").read_body(bytes, 8 * MIB)


def test_upload_holds_no_turn() -> None:
    ticket = Process().start()
    assert ticket.read_body(lambda: b"%d" % ticket.lane.running, 10) == b"0"
    assert ticket.lane.running == 1


def test_processes_of_a_host_share_loads(tmp_path: Path) -> None:
    first, second = LoadTable(), LoadTable()
    for table in (first, second):
        table.share(tmp_path / "loads")
    first.add(find_row(NOISY), 64, 1, 100)
    assert not first.is_heavy(find_row(NOISY), 100)
    second.mark_active(find_row(QUIET), 100)
    assert first.is_heavy(find_row(NOISY), 100)


def test_cpu_time_is_charged_to_the_greenlet_that_used_it(monkeypatch: pytest.MonkeyPatch) -> None:
    used, meter, previous = [0.0], CpuMeter(), greenlet.gettrace()
    monkeypatch.setattr(cpu, "thread_time", lambda: used[0])

    def work(seconds: float) -> CpuUsage:
        used[0] += seconds
        return meter.read()

    def outer() -> tuple[CpuUsage, CpuUsage]:
        work(0.002)
        return greenlet.greenlet(work).switch(0.1), work(0.002)

    meter.trace_greenlets()
    try:
        long, short = greenlet.greenlet(outer).switch()
    finally:
        greenlet.settrace(previous)
    assert long == pytest.approx((0.1, 0.1 - cpu.STALL_SECONDS))
    assert short == pytest.approx((0.004, 0))
