"""Group commit: serve concurrent requests with one transaction and one set of statements.

A group operation is a plain function over a list of requests. Each process runs one transaction at
a time per operation and partition, such as a tenant. The requests that arrive meanwhile queue, and
form the next group. An idle process starts a request at once.

These transactions do not wait for an inbox (see `may_wait`). The operation returns `Postponed` for a
request whose inbox is locked, and the request moves to a queue for that inbox alone, whose groups
may wait. If a group fails, each of its requests runs again in its own transaction. Only `Overloaded`
and `OutcomeUnknown` go straight to all of its requests.
See docs/explanation/decisions.md#use-group-commit.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar

from sqlalchemy.orm import Session

from restante.errors import OutcomeUnknown, Overloaded, RestanteError
from restante.storage.transaction import MAX_POSTPONED_SECONDS, Database

log = logging.getLogger("restante.storage")
Request = TypeVar("Request")
Result = TypeVar("Result")

MAX_GROUP_REQUESTS = 32
MAX_GROUP_SIZE = 500
"""The largest total size of a group, roughly in events. A larger request runs alone."""

MAX_QUEUE_SECONDS = 0.5
"""How long a request waits for a slow group before it runs alone."""


class Postponed(NamedTuple):
    """The outcome of a request that changed nothing, because it must wait for an inbox or a tenant."""

    waits_for: bytes


class RunSeparately(Exception):
    """The group cannot share a transaction, for example because two requests use the same row."""


Operation = Callable[[Session, Sequence[Request]], Sequence[Result | RestanteError | Postponed]]
"""Returns one outcome per request. A request whose outcome is an error must have written nothing."""

_QueueId = tuple[Operation[Any, Any], bytes | None, Hashable]
_WAITING, _LEAD, _RUN_ALONE = object(), object(), object()


class _Waiter:
    """A request in a queue. `wake` is released when `outcome` is set."""

    __slots__ = ("outcome", "request", "size", "wake")

    def __init__(self, request: Any, size: int) -> None:
        self.request, self.size = request, size
        self.outcome: Any = _WAITING
        self.wake = threading.Lock()
        self.wake.acquire()


@dataclass(eq=False, repr=False)
class GroupCommitter:
    """The queues that combine one process's concurrent requests into shared transactions.

    Args:
        database: Runs the transactions.
        let_others_arrive: Called before a group is formed. It should return as soon as the process
            has nothing else to do.
        get_partition: Returns a key for the calling request. Only requests with equal keys share a
            transaction or wait for each other.
        on_postponed: Called before the calling request waits for a locked inbox.
    """

    database: Database
    let_others_arrive: Callable[[], None] = lambda: None
    get_partition: Callable[[], Hashable] = lambda: None
    on_postponed: Callable[[], None] = lambda: None

    def __post_init__(self) -> None:
        self._mutex = threading.Lock()
        # A queue exists while one of its groups is running.
        self._queues: dict[_QueueId, list[_Waiter]] = {}

    def run(self, operation: Operation[Request, Result], request: Request, size: int = 1) -> Result:
        """Run a request in a transaction that it may share, and return its result after the commit.

        Args:
            operation: The group operation. It may run in another request's thread, and it must be
                safe to run again after a rollback.
            request: One item of the operation's list.
            size: The amount of work in the request, roughly in events.

        Raises:
            RestanteError: The operation's error for this request, or an error of `Database.run`.
        """
        outcome: Any = _RUN_ALONE
        partition = self.get_partition()
        if size <= MAX_GROUP_SIZE:
            outcome = self._run_queued((operation, None, partition), _Waiter(request, size))
        if isinstance(outcome, Postponed):
            self.on_postponed()
            outcome = self._run_queued(
                (operation, outcome.waits_for, partition), _Waiter(request, size)
            )
        if outcome is _RUN_ALONE:
            (outcome,) = self.database.run(
                lambda session: operation(session, [request]), delivery=True
            )
        if isinstance(outcome, RestanteError):
            raise outcome
        result: Result = outcome
        return result

    def _run_queued(self, queue_id: _QueueId, waiter: _Waiter) -> Any:
        """Return the request's outcome from a group, which it leads if it is first in the queue."""
        with self._mutex:
            queue = self._queues.get(queue_id)
            if queue is None:
                self._queues[queue_id] = []
                waiter.outcome = _LEAD
            else:
                queue.append(waiter)
        group = [waiter]
        try:
            if queue is not None and not self._wait(queue_id, queue, waiter):
                return _RUN_ALONE if queue_id[1] is None else Overloaded()
            if waiter.outcome is not _LEAD:
                # No outcome means that the leader was interrupted, possibly during its COMMIT.
                return OutcomeUnknown() if waiter.outcome is _WAITING else waiter.outcome
            self.let_others_arrive()
            self._fill_group(queue_id, group)
            own, *others = self._run_group(queue_id, [member.request for member in group])
            for member, outcome in zip(group[1:], others, strict=True):
                member.outcome = outcome
            return own
        finally:
            if waiter.outcome is _LEAD:
                for member in group[1:]:
                    member.wake.release()
                self._start_next_group(queue_id)

    def _wait(self, queue_id: _QueueId, queue: list[_Waiter], waiter: _Waiter) -> bool:
        """Wait for an outcome or the lead. Return False if the request timed out in the queue."""
        seconds = MAX_QUEUE_SECONDS if queue_id[1] is None else MAX_POSTPONED_SECONDS
        try:
            if waiter.wake.acquire(timeout=seconds):
                return True
        finally:
            with self._mutex:
                is_queued = waiter in queue
                if is_queued:
                    queue.remove(waiter)
        return not is_queued and waiter.wake.acquire()

    def _fill_group(self, queue_id: _QueueId, group: list[_Waiter]) -> None:
        """Move requests from the front of the queue into the group, as long as they fit."""
        with self._mutex:
            queue, size = self._queues[queue_id], group[0].size
            while queue and len(group) < MAX_GROUP_REQUESTS:
                size += queue[0].size
                if size > MAX_GROUP_SIZE:
                    break
                group.append(queue.pop(0))

    def _run_group(self, queue_id: _QueueId, requests: Sequence[Any]) -> Sequence[Any]:
        operation, waits_for, _ = queue_id
        try:
            return self.database.run(
                lambda session: operation(session, requests),
                delivery=True,
                wait=waits_for is not None,
            )
        except (Overloaded, OutcomeUnknown) as error:
            return [type(error)() for _ in requests]
        except Exception as error:  # noqa: BLE001 - The request that caused it raises it again.
            if len(requests) > 1:
                log.info(
                    "Requests could not share a transaction, so they will run one at a time.",
                    extra={
                        "tag": "group_split",
                        "calls": len(requests),
                        "cause": type(error).__name__,
                    },
                )
            return [_RUN_ALONE] * len(requests)

    def _start_next_group(self, queue_id: _QueueId) -> None:
        with self._mutex:
            if queue := self._queues[queue_id]:
                leader = queue.pop(0)
                leader.outcome = _LEAD
                leader.wake.release()
            else:
                del self._queues[queue_id]
