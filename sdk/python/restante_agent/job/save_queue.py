"""The results and failures of one run that wait to be saved.

They reach the server in order, with one request at a time. Steps that finish during a request share
the next one, so a thousand parallel steps need a few requests and one connection.
"""

from __future__ import annotations

from collections import deque
from concurrent.futures import Future
from itertools import islice
from typing import Any, NamedTuple

from restante_agent import _json, errors
from restante_agent.job.calls import Calls
from restante_agent.job.failures import PREFIX
from restante_agent.job.step_results import describe_refusal
from restante_agent.types import Step

_MAX_GROUP_BYTES, _MAX_GROUP_STEPS = 512 * 1024, 100
"""A group fits nginx's default limit, and does not keep the server from other requests for long."""


class _Entry(NamedTuple):
    step: Step
    size: int
    done: Future[None]


class SaveQueue:
    """Gives a store one group of steps after the other. It calls `take`, and then `finish`.

    Attributes:
        results: The results that this run has saved, by name.
        group: The steps that `take` has returned.
        size: The bytes of their JSON.

    """

    def __init__(self, delivery: Any, calls: Calls) -> None:
        self.delivery, self._calls = delivery, calls
        self._entries: deque[_Entry] = deque()
        self._alone = 0  # How many steps are sent one by one, to find the one that is refused.
        self._failure: BaseException | None = None
        self._is_in_store = False
        self.results: dict[str, Any] = {}
        self.group: list[Step] = []
        self.size = 0

    @property
    def last(self) -> Future[None] | None:
        """The save that ends last, or None if there is none."""
        with self._calls.lock:
            return self._entries[-1].done if self._entries else None

    def add(self, step: Step) -> Future[None]:
        """Append a step. The caller holds the run's lock, and calls `needs_store` afterwards."""
        done: Future[None] = Future()
        if self._failure is None:
            self._entries.append(_Entry(step, len(_json.dumps(step)), done))
        else:
            done.set_exception(self._failure)
        return done

    def needs_store(self) -> bool:
        """Return whether the caller has to pass the queue to its store."""
        with self._calls.lock:
            is_idle, self._is_in_store = not self._is_in_store, bool(self._entries)
            return is_idle and self._is_in_store

    def take(self) -> list[Step]:
        """Return the steps for the next request."""
        self.group, self.size = [], 0
        with self._calls.lock:
            for entry in islice(self._entries, 1 if self._alone else _MAX_GROUP_STEPS):
                if self.group and self.size + entry.size > _MAX_GROUP_BYTES:
                    break
                self.group.append(entry.step)
                self.size += entry.size
        return self.group

    def finish(self, failure: BaseException | None = None) -> bool:
        """End the saves of the group. Return whether the store must go on with another one."""
        is_refused = isinstance(failure, errors.CONTENT_ERRORS)
        if is_refused and len(self.group) > 1:
            self._alone = len(self.group)
            return True
        if isinstance(failure, errors.CONTENT_ERRORS):
            failure = describe_refusal(self.group[0], failure)
            self._calls.record(failure)  # The handler may no longer wait for the step.
        with self._calls.lock:
            if failure is not None and (not is_refused or self.group[0]["name"].startswith(PREFIX)):
                self._failure = failure  # A later result may belong to a failure that is not saved.
            count = len(self.group if self._failure is None else self._entries)
            ended = [self._entries.popleft() for _ in range(count)]
            if failure is None:
                names = (step for step in self.group if not step["name"].startswith(PREFIX))
                self.results |= {step["name"]: step["result"] for step in names}
            self.group, self._alone = [], max(0, self._alone - 1)
            has_more = self._is_in_store = bool(self._entries)
        for entry in ended:
            entry.done.set_result(None) if failure is None else entry.done.set_exception(failure)
        return has_more
