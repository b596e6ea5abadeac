"""Keep one notification from causing a query for each of many equal long polls.

A notification wakes all polls of an inbox, although there may be only one event to claim. Equal
polls therefore look a few at a time. Once one of them has found nothing, the rest keep waiting.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Protocol, TypeVar

MAX_CONCURRENT_ATTEMPTS = 8


class PollResult(Protocol):
    """The result of one attempt of a long poll."""

    @property
    def empty(self) -> bool:
        """Whether there was nothing to return."""

    @property
    def is_held_back(self) -> bool:
        """Whether there are events that only this poll may not take."""


Result = TypeVar("Result", bound=PollResult)


class PollGroup:
    """The long polls of one process that would all find the same events."""

    def __init__(self) -> None:
        self.size = 0
        self._attempts = threading.Semaphore(MAX_CONCURRENT_ATTEMPTS)
        self._empty_at = -inf

    def attempt(self, run: Callable[[], Result], notified_at: float) -> Result | None:
        """Call `run`, or return None if another poll has found nothing since the notification."""
        if self.size <= MAX_CONCURRENT_ATTEMPTS:
            return run()
        with self._attempts:
            if self._empty_at > notified_at:
                return None
            started_at = time.monotonic()
            result = run()
            if result.empty and not result.is_held_back:
                self._empty_at = max(self._empty_at, started_at)
            return result


class PollGroups:
    """The groups of the long polls that a process holds."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._groups: dict[Hashable, PollGroup] = {}

    @contextmanager
    def join(self, key: Hashable) -> Iterator[PollGroup]:
        """Make the caller a member of the group of the polls with this key."""
        with self._lock:
            group = self._groups.get(key) or self._groups.setdefault(key, PollGroup())
            group.size += 1
        try:
            yield group
        finally:
            with self._lock:
                group.size -= 1
                if not group.size:
                    del self._groups[key]
