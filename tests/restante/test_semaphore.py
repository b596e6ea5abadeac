"""Test the reserves and the order of the fair semaphore."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from restante.semaphore import FairSemaphore, Owner
from tests.support.waiting import PATIENCE_SECONDS, wait_until


def take_all(semaphore: FairSemaphore, owner: Owner) -> int:
    taken = 0
    while semaphore.acquire(owner, timeout=0):
        taken += 1
    return taken


def test_principal_and_tenant_leave_a_reserve() -> None:
    semaphore = FairSemaphore(10)
    assert take_all(semaphore, Owner(b"noisy", "first")) == 7
    assert take_all(semaphore, Owner(b"noisy", "second")) == 1
    assert take_all(semaphore, Owner(b"noisy", "third")) == 0
    assert take_all(semaphore, Owner(b"quiet", "first")) == 2
    assert not semaphore._waiting


def test_forced_units_block_until_they_are_released() -> None:
    semaphore, owner = FairSemaphore(10), Owner(b"a", 1)
    semaphore.force(owner, 50)
    assert not semaphore.acquire(owner, timeout=0)
    semaphore.release(owner, 50)
    assert take_all(semaphore, owner) == 7


def test_tenants_and_their_members_start_round() -> None:
    semaphore, holder = FairSemaphore(1), Owner(b"holder", 0)
    a1, a2, b1 = Owner(b"a", 1), Owner(b"a", 2), Owner(b"b", 1)
    served: list[Owner] = []

    def use(owner: Owner) -> None:
        assert semaphore.acquire(owner, timeout=PATIENCE_SECONDS)
        served.append(owner)
        semaphore.release(owner)

    assert semaphore.acquire(holder, timeout=0)
    with ThreadPoolExecutor(6) as threads:
        for count, owner in enumerate([a1, a1, a1, a2, b1, b1], 1):
            threads.submit(use, owner)
            wait_until(
                lambda count=count: sum(map(semaphore.count_waiting, (b"a", b"b"))) == count,
                "the call waits",
            )
        semaphore.release(holder)
    assert served == [a1, b1, a2, b1, a1, a1]


def test_free_unit_goes_to_the_tenant_that_holds_fewest() -> None:
    semaphore, big, small = FairSemaphore(2), Owner(b"big", 1), Owner(b"small", 1)
    semaphore.force(big, 2)
    with ThreadPoolExecutor(2) as threads:
        earlier = threads.submit(semaphore.acquire, big, timeout=PATIENCE_SECONDS)
        wait_until(lambda: semaphore.is_waiting(big), "the first call waits")
        later = threads.submit(semaphore.acquire, small, timeout=PATIENCE_SECONDS)
        wait_until(lambda: semaphore.is_waiting(small), "the second call waits")
        semaphore.release(big)
        assert later.result()
        assert not earlier.done()
        semaphore.release(big)
        assert earlier.result()
