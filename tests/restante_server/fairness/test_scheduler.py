"""Test that each pool of the scheduler keeps a reserve for other tenants."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from unittest.mock import Mock

import pytest

from restante.errors import Overloaded
from restante.semaphore import ANONYMOUS, Owner
from restante_server.fairness import scheduler
from restante_server.fairness.scheduler import SHARES, Queue, Scheduler, Ticket
from tests.support.clock import FakeClock
from tests.support.waiting import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.quick

NOISY, QUIET = Owner(b"noisy", "agent"), Owner(b"quiet", "agent")
MIB = 1024 * 1024


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> FakeClock:
    fake = FakeClock(0)
    monkeypatch.setattr(scheduler, "time", Mock(monotonic=fake, thread_time=float))
    return fake


@pytest.fixture
def shared(clock: FakeClock, monkeypatch: pytest.MonkeyPatch) -> Scheduler:
    """Return a scheduler in which a request that would wait is refused."""
    monkeypatch.setattr(scheduler, "MAX_WAIT_SECONDS", 0)
    return Scheduler(connections=10, max_body_bytes=8 * MIB, on_wait=Mock())


def take_all_turns(shared: Scheduler, tenant: bytes, queue: Queue = Queue.NORMAL) -> int:
    return sum(shared.permits[queue].acquire(Owner(tenant, n), timeout=0) for n in range(200))


def test_each_tenant_has_its_own_share_of_each_queue(shared: Scheduler) -> None:
    shared.mark_active(NOISY.tenant)
    for queue, share in SHARES.items():
        assert take_all_turns(shared, NOISY.tenant, queue) == share.alone
        assert take_all_turns(shared, ANONYMOUS, queue) == share.anonymous
        assert take_all_turns(shared, QUIET.tenant, queue) == share.beside_others


def test_share_is_small_until_the_other_tenant_is_idle(shared: Scheduler, clock: FakeClock) -> None:
    share = SHARES[Queue.NORMAL]
    for owner in (QUIET, NOISY, NOISY):
        shared.mark_active(owner.tenant)
    assert take_all_turns(shared, NOISY.tenant) == share.beside_others
    clock.now += scheduler.ACTIVE_SECONDS
    shared.mark_active(NOISY.tenant)
    assert take_all_turns(shared, NOISY.tenant) == share.alone - share.beside_others


def test_tenant_with_a_backlog_gives_way_to_a_running_request(shared: Scheduler) -> None:
    turns, quiet = shared.permits[Queue.NORMAL], Ticket(shared, QUIET, Queue.URGENT)
    turns.force(NOISY, SHARES[Queue.NORMAL].alone)
    take_all_turns(shared, ANONYMOUS)
    quiet.acquire_permit()
    assert not shared.must_give_way(NOISY.tenant, Queue.NORMAL)
    with ThreadPoolExecutor(1) as threads:
        threads.submit(turns.acquire, NOISY, timeout=PATIENCE_SECONDS)
        wait_until(lambda: turns.is_waiting(NOISY), "the tenant has a backlog")
        assert shared.must_give_way(NOISY.tenant, Queue.NORMAL)
        quiet.close()
        assert not shared.must_give_way(NOISY.tenant, Queue.NORMAL)
        turns.release(NOISY)


def test_full_queue_takes_one_request_of_each_member(shared: Scheduler) -> None:
    pool, shared.max_queued = shared.connections, 1
    pool.force(QUIET, 10)

    def acquire(member: str) -> bool:
        return shared.acquire("connection", pool, Owner(ANONYMOUS, member), PATIENCE_SECONDS)

    with ThreadPoolExecutor(2) as threads:
        waits = threads.map(acquire, "ab")
        wait_until(lambda: pool.count_waiting(ANONYMOUS) == 2, "both members wait")
        assert not acquire("a")
        pool.release(QUIET, 10)
        assert all(waits)


def test_connections_are_left_for_settlements_and_other_tenants(shared: Scheduler) -> None:
    with ExitStack() as stack:
        with suppress(Overloaded):
            while True:
                stack.enter_context(Ticket(shared, NOISY).use_connection())
        stack.enter_context(Ticket(shared, NOISY, Queue.URGENT).use_connection())
        stack.enter_context(Ticket(shared, QUIET).use_connection())


def test_request_waits_as_long_for_a_connection_as_for_a_permit(
    shared: Scheduler, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scheduler, "MAX_WAIT_SECONDS", 7)
    monkeypatch.setattr(shared.connections, "acquire", acquire := Mock(return_value=False))
    with pytest.raises(Overloaded), Ticket(shared, QUIET).use_connection():
        pass
    assert acquire.call_args.kwargs == {"timeout": 7}


def test_anonymous_callers_share_a_third_of_the_connections(shared: Scheduler) -> None:
    assert sum(shared.connections.acquire(Owner(ANONYMOUS, n), timeout=0) for n in range(10)) == 3


def test_large_body_is_not_read_without_memory(shared: Scheduler) -> None:
    shared.request_memory.force(NOISY, 64 * MIB)
    with pytest.raises(Overloaded):
        Ticket(shared, NOISY).read_body(lambda: pytest.fail("The body was read."), 8 * MIB)
    ticket = Ticket(shared, QUIET)
    ticket.read_body(lambda: bytes(MIB), 8 * MIB)
    assert (ticket.queue, shared.request_memory._used) == (Queue.LARGE, 65 * MIB)


def test_tenant_that_reads_no_responses_can_only_settle(shared: Scheduler) -> None:
    shared.response_memory.force(NOISY, 2 * shared.response_memory.capacity)
    with pytest.raises(Overloaded):
        Ticket(shared, NOISY).acquire_permit()
    Ticket(shared, NOISY, Queue.URGENT).acquire_permit()
    Ticket(shared, QUIET).acquire_permit()


def test_upload_holds_no_turn(shared: Scheduler) -> None:
    ticket, turns = Ticket(shared, NOISY), shared.permits[Queue.NORMAL]
    ticket.acquire_permit()
    assert ticket.read_body(lambda: b"%d" % turns._used, 10) == b"0"
    assert turns._used == 1
