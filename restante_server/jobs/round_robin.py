"""Serve tenants round-robin in a background job, so that one tenant's backlog delays no other tenant."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain, zip_longest
from typing import Generic, TypeVar

T = TypeVar("T")

TIME_SLICE_SECONDS = 0.25
"""The time after which a pass leaves the rest of a tenant's items for the next pass."""
MAX_BACKLOGS = 3
"""The number of tenants with a backlog that one pass looks past."""


class RoundRobin(Generic[T]):
    """The due items of one pass. Iterating yields one item of each tenant in turn.

    If the list of due items is full, it is read again without the tenant that has the most in it.

    Args:
        list_due: Takes the tenants to leave out, and returns due items with their tenants.
        limit: The total size of a full list.
        timed: Whether each tenant's time is limited. Otherwise all items are yielded.
        size: Returns the size of an item.
        clock: Returns monotonic seconds.

    Attributes:
        first: The items of the list that left no tenant out.
        is_cut_short: Whether items were left for the next pass.
    """

    def __init__(
        self,
        list_due: Callable[[Sequence[bytes]], Mapping[T, bytes]],
        limit: int,
        *,
        timed: bool,
        size: Callable[[T], int] = lambda _: 1,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        started_at = clock()
        found = list_due(())
        self.first, self._tenants = list(found), dict(found)
        skipped: list[bytes] = []
        while sum(map(size, found)) >= limit and len(skipped) < MAX_BACKLOGS:
            skipped.append(Counter(found.values()).most_common(1)[0][0])
            found = list_due(skipped)
            self._tenants.update(found)
        # Looking past a large backlog is slow, and must not take up most of the job's time.
        self._seconds = max(TIME_SLICE_SECONDS, 4 * (clock() - started_at))
        self._timed, self._clock = timed, clock
        self.is_cut_short = False

    def __iter__(self) -> Iterator[T]:
        queues: dict[bytes, list[T]] = defaultdict(list)
        for item, tenant in self._tenants.items():
            queues[tenant].append(item)
        used = dict.fromkeys(queues, 0.0)
        for item in filter(None, chain.from_iterable(zip_longest(*queues.values()))):
            tenant = self._tenants[item]
            if self._timed and used[tenant] >= self._seconds:
                self.is_cut_short = True
                continue
            started_at = self._clock()
            yield item
            used[tenant] += self._clock() - started_at
