"""Group commit: let concurrent requests in one process share a transaction and its COMMIT.

Up to two requests run at a time, each in its own transaction. Further requests queue. When a
transaction ends, the queued requests run as one group, and new requests queue until that group
ends. If the queue is usually long, only one transaction runs at a time, which makes the groups
larger. A request is never delayed just to form a group. If a group fails, each of its requests runs
again alone. Decision record 0011 explains the design.

The requests of a group run strictly one after another. Row locks do not separate requests inside
one transaction, so interleaving them would let two requests read and overwrite the same row. Each
request sees the writes of the earlier ones, as if those had already committed.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from contextvars import Context, copy_context
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, TypeVar

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError
from sqlalchemy.exc import TimeoutError as PoolTimeout
from sqlalchemy.orm import Session

from restante.errors import OutcomeUnknown, Overloaded, RestanteError
from restante.storage.mysql.protocol import StatementResult
from restante.storage.session import FastSession
from restante.storage.transaction import (
    Database,
    TransactionState,
    commit,
    run_after_commit,
    run_before_commit,
)

log = logging.getLogger("restante.storage")
T = TypeVar("T")

MAX_CONCURRENCY = 2
BUSY_QUEUE_LENGTH = 1.25
"""The average queue length from which only one transaction runs at a time."""

_SMOOTHING = 1 / 8

MAX_GROUP_REQUESTS = 8
MAX_GROUP_EVENTS = 200
"""The maximum number of events in all requests of one group."""

LARGE_REQUEST_EVENTS = 50
"""A request with more events than this gains nothing from a group, so it never queues."""

MAX_WAIT_SECONDS = 0.5
"""The longest wait in the queue. Requests skip the queue if no transaction ended for this long."""

Work = Callable[[Session], Any]


class GroupAborted(Exception):
    """The shared transaction was rolled back. Each request must run again in its own transaction."""


@dataclass(frozen=True, slots=True)
class RequestOutcome:
    """The result of one request: its return value and session, or the error that rejected it."""

    result: Any = None
    session: Session | None = None
    error: RestanteError | None = None


def run_group(database: Database, requests: Sequence[tuple[Work, Context]]) -> list[RequestOutcome]:
    """Run requests in order, each in its own context, and commit them together.

    Returns:
        One outcome per request. A request that is rejected before its first write fails alone.
        All outcomes are `Overloaded` if no connection is free, and `OutcomeUnknown` if the
        connection breaks during COMMIT.

    Raises:
        GroupAborted: Anything else went wrong. Nothing was committed.

    """
    shared = database.new_session()
    try:
        shared.connection_without_flush()
        outcomes = _run_in_order(shared, requests)
        commit(shared)
    except PoolTimeout:
        return [RequestOutcome(error=Overloaded()) for _ in requests]
    except OutcomeUnknown:
        return [RequestOutcome(error=OutcomeUnknown()) for _ in requests]
    except DBAPIError as error:
        database.count_retry(error)
        raise GroupAborted from error
    finally:
        shared.close()
    return outcomes


def _run_in_order(
    shared: FastSession, requests: Sequence[tuple[Work, Context]]
) -> list[RequestOutcome]:
    return [context.run(_RequestSession(shared).run, work) for work, context in requests]


class _RequestSession(FastSession):
    """One request's view of the shared transaction, with its own `info` and commit hooks."""

    def __init__(self, shared: FastSession) -> None:
        info = {**shared.info, TransactionState: TransactionState()}
        super().__init__(shared.connection_without_flush().engine, info)
        self._shared = shared
        self._may_have_written = False

    def run(self, work: Work) -> RequestOutcome:
        """Run the request and its before-commit hooks."""
        try:
            result = work(self)
            run_before_commit(self)
        except DBAPIError:
            raise
        except RestanteError as error:
            if self._may_have_written:
                raise GroupAborted from error
            return RequestOutcome(error=error)
        except Exception as error:
            raise GroupAborted from error
        return RequestOutcome(result, self)

    def connection_without_flush(self) -> Connection:
        return self._shared.connection_without_flush()

    def connection(self, *_: Any, **__: Any) -> Connection:
        self._may_have_written = True
        return self._shared.connection()

    def defer(self, *statements: str) -> None:
        self._may_have_written = True
        self._shared.defer(*statements)

    def defer_read(self, statement: str, on_rows: Callable[[list[Any]], None]) -> None:
        self._shared.defer_read(statement, on_rows)

    def execute_batch(self, *statements: str) -> list[StatementResult]:
        if not all(sql.startswith("SELECT") for sql in statements):
            self._may_have_written = True
        return self._shared.execute_batch(*statements)


class RequestKind(StrEnum):
    """A kind of request. Requests of one kind take the same locks in the same order."""

    CLAIM = "claim"
    ACK = "ack"
    PUBLISH = "publish"
    NONCE = "nonce"


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupingKey:
    """The properties of a request that determine its place in a group.

    Attributes:
        kind: Only requests of the same kind share a transaction.
        order: The inbox id or nonce hash of the row that the request locks. The requests of a group
            run in ascending order, which preserves the lock order.
        events: The number of events that the request handles.
    """

    kind: RequestKind
    order: bytes
    events: int


class _QueuedRequest:
    """A queued request.

    `batch` is set if this request leads a group. A request that wakes without an `outcome` runs
    alone.
    """

    __slots__ = ("batch", "context", "key", "outcome", "wake", "work")

    def __init__(self, work: Callable[[Session], Any], key: GroupingKey) -> None:
        self.work, self.key = work, key
        self.context = copy_context()
        self.batch: list[_QueuedRequest] = []
        self.outcome: RequestOutcome | None = None
        self.wake = threading.Lock()
        self.wake.acquire()


class GroupCommitter:
    """The queue that groups one process's requests of one kind into shared transactions."""

    def __init__(
        self,
        database: Database,
        *,
        max_wait_seconds: float = MAX_WAIT_SECONDS,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._database = database
        # SQLite already serialises its writers and gains nothing from grouping.
        self._grouping_enabled = database.engine.dialect.name != "sqlite"
        self._max_wait = max_wait_seconds
        self._clock = clock
        self._mutex = threading.Lock()
        self._queue: list[_QueuedRequest] = []
        self._running = 0
        self._group_is_running = False
        self._average_queue_length = 0.0
        self._last_progress_at = clock()

    def run(self, work: Callable[[Session], T], key: GroupingKey) -> T:
        """Run `work` like `Database.run`, possibly in one transaction with other requests."""
        if not self._grouping_enabled or key.events > LARGE_REQUEST_EVENTS:
            return self._database.run(work)
        request = None
        with self._mutex:
            has_slot = self._has_free_slot()
            if has_slot:
                self._begin(1)
            elif self._clock() - self._last_progress_at <= self._max_wait:
                request = _QueuedRequest(work, key)
                self._queue.append(request)
        if request is not None:
            has_slot = self._wait(request)
            if request.outcome is not None:
                result: T = _finish_request(request.outcome)
                return result
        try:
            return self._database.run(work)
        finally:
            if has_slot:
                self._end(1)

    def _wait(self, request: _QueuedRequest) -> bool:
        """Wait until the request may run or has an outcome. Return True if the caller must run it alone."""
        try:
            if not request.wake.acquire(timeout=self._max_wait):
                with self._mutex:
                    if request in self._queue:
                        self._queue.remove(request)
                        return False
                request.wake.acquire()  # It has joined a group, whose leader will wake it.
        except BaseException:
            self._abandon(request)
            raise
        if len(request.batch) > 1:
            self._run_as_leader(request)
        return len(request.batch) == 1

    def _run_as_leader(self, leader: _QueuedRequest) -> None:
        """Run the leader's group. Requests that get no outcome will run alone."""
        requests = sorted(leader.batch, key=lambda request: request.key.order)
        try:
            outcomes = run_group(
                self._database, [(request.work, request.context) for request in requests]
            )
            for request, outcome in zip(requests, outcomes, strict=True):
                request.outcome = outcome
        except GroupAborted as aborted:
            log.info(
                "A group commit failed. Its operations will be retried one at a time.",
                extra={
                    "verb": "group_commit_failed",
                    "calls": len(requests),
                    "cause": type(aborted.__cause__).__name__,
                },
            )
        finally:
            self._finish_group(leader)

    def _abandon(self, request: _QueuedRequest) -> None:
        """Clean up after a request that was interrupted while it waited."""
        with self._mutex:
            if request in self._queue:
                self._queue.remove(request)
        if request.batch:
            self._finish_group(request)

    def _finish_group(self, leader: _QueuedRequest) -> None:
        self._end(len(leader.batch))
        for request in leader.batch:
            if request is not leader:
                request.wake.release()

    def _has_free_slot(self) -> bool:
        if self._running == 0:
            return True
        return (
            self._running < MAX_CONCURRENCY
            and not self._group_is_running
            and self._average_queue_length < BUSY_QUEUE_LENGTH
        )

    def _begin(self, group_size: int) -> None:
        if self._running == 0:
            self._last_progress_at = self._clock()
        self._running += 1
        self._group_is_running = group_size > 1

    def _end(self, group_size: int) -> None:
        """Release the slot of a finished transaction, and start queued requests."""
        with self._mutex:
            self._running -= 1
            if group_size > 1:
                self._group_is_running = False
            self._last_progress_at = self._clock()
            self._average_queue_length += (
                len(self._queue) - self._average_queue_length
            ) * _SMOOTHING
            while self._queue and self._has_free_slot():
                leader = self._queue[0]
                leader.batch = self._take_group()
                self._begin(len(leader.batch))
                leader.wake.release()

    def _take_group(self) -> list[_QueuedRequest]:
        """Remove and return as many queued requests as fit into one group, oldest first."""
        group: list[_QueuedRequest] = []
        remaining: list[_QueuedRequest] = []
        events = 0
        for request in self._queue:
            key = request.key
            events += key.events
            if group and (len(group) >= MAX_GROUP_REQUESTS or events > MAX_GROUP_EVENTS):
                events -= key.events
                remaining.append(request)
            else:
                group.append(request)
        self._queue = remaining
        return group


def _finish_request(outcome: RequestOutcome) -> Any:
    if outcome.error is not None:
        raise outcome.error
    if outcome.session is not None:
        run_after_commit(outcome.session)
    return outcome.result
