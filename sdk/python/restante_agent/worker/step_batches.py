"""Send the steps that several jobs finish during another request together, in one request."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from threading import Lock

from restante_agent._internal.event_loops import is_in_task, wait_until_done
from restante_agent.client import AsyncApi
from restante_agent.errors import Stopped
from restante_agent.job.save_queue import SaveQueue
from restante_agent.job.store import Work, describe_steps
from restante_agent.types import Renew, RenewResult, RunReport, Settlement, StopReason
from restante_agent.types.decoding import decode
from restante_agent.worker.settlement_queue import (
    ITEM_OVERHEAD_BYTES,
    is_internal_error,
    is_refused_batch,
)

MAX_REQUESTS = 6
"""How many requests can be in flight. The client's other connections stay free for renewals."""
MAX_WAIT_SECONDS = 0.01
"""How long a batch waits for the previous one, so that a slow request holds up no other job."""
MAX_BATCH_BYTES = 56 * 1024
"""Below the lowest body limit that a server can have. A larger group of steps is sent alone."""
_MAX_BATCH_STEPS = 500

Outcome = RenewResult | Exception | Stopped


@dataclass(slots=True)
class Save:
    """An attempt to save the next steps of one job.

    Attributes:
        failures: How many attempts have failed before it.
        is_alone: Whether it needs a request of its own, because a batch has not saved it.
        generation: The lease under which it was sent.
        run: The report that was sent with it.

    """

    queue: SaveQueue
    failures: int = 0
    is_alone: bool = False
    generation: int = 0
    run: RunReport | None = None


class StepBatcher:
    """Sends a worker's steps, oldest first.

    Args:
        client: Makes one attempt for each request.
        start: Runs work in a new task or thread.
        on_end: Gets each save with its response or its error.
        is_closed: Returns whether the worker can no longer send anything.

    """

    def __init__(
        self,
        client: AsyncApi,
        start: Callable[[Work], None],
        on_end: Callable[[Save, Outcome], None],
        is_closed: Callable[[], bool],
    ) -> None:
        self._client, self._start, self._on_end = client, start, on_end
        self._is_closed, self._lock = is_closed, Lock()
        self._waiting: deque[Save] = deque()
        self._has_sender = False  # A call of `_send_next` has yet to take the waiting saves.
        self._in_flight = 0
        self._ended: Future[None] = Future()  # It is replaced at the end of each request.

    def add(self, save: Save, start: Callable[[Work], None] | None = None) -> None:
        """Send a save soon. If that needs a new request, `start` can replace the usual way to start it."""
        with self._lock:
            self._waiting.append(save)
            had_sender, self._has_sender = self._has_sender, True
        if not had_sender:
            (start or self._start)(self._send_next)

    async def _send_next(self) -> None:
        """Make the next request, or give up the waiting saves if the worker is closed."""
        batch: list[Save] = []
        outcomes: dict[str, Outcome] | None = None
        try:
            if not self._is_closed():
                await self._wait_for_turn()
                outcomes = await self._send(batch := self._take())
        finally:
            if outcomes is None:
                self._give_up(batch)
        for save in batch:
            if (outcome := (outcomes or {}).get(_get_event_id(save))) is None:
                save.is_alone = True
                self.add(save)
            else:
                self._on_end(save, outcome)

    async def _wait_for_turn(self) -> None:
        """Let further saves join until an earlier request has ended."""
        ended, is_async = self._ended, is_in_task()
        if self._in_flight:
            await wait_until_done(ended, is_async=is_async, timeout_seconds=MAX_WAIT_SECONDS)
        while True:
            with self._lock:
                if self._in_flight < MAX_REQUESTS:
                    return
                ended = self._ended
            await wait_until_done(ended, is_async=is_async)

    def _take(self) -> list[Save]:
        """Remove the oldest save, and those after it that fit into the same request."""
        batch: dict[str, Save] = {}
        size = count = 0
        while self._waiting:  # Others only append to it.
            save = self._waiting[0]
            count += len(save.queue.take())
            size += ITEM_OVERHEAD_BYTES + save.queue.size
            is_full = size > MAX_BATCH_BYTES or count > _MAX_BATCH_STEPS or save.is_alone
            if batch and (is_full or _get_event_id(save) in batch):
                break
            delivery = save.queue.delivery
            save.generation, save.run = delivery.generation, delivery.unsent_run
            batch[_get_event_id(save)] = self._waiting.popleft()
            if is_full:
                break
        with self._lock:
            self._in_flight += 1
            has_more = self._has_sender = bool(self._waiting)
        if has_more:
            self._start(self._send_next)
        return list(batch.values())

    async def _send(self, batch: list[Save]) -> dict[str, Outcome]:
        """Return the outcomes by event, without the saves that need a request of their own."""
        try:
            return await self._request(batch)
        except Exception as error:  # noqa: BLE001 - each job gets it
            if len(batch) > 1 and (is_refused_batch(error) or is_internal_error(error)):
                return {}
            return dict.fromkeys(map(_get_event_id, batch), error)
        finally:
            with self._lock:
                self._in_flight -= 1
                ended, self._ended = self._ended, Future()
            ended.set_result(None)

    async def _request(self, batch: list[Save]) -> dict[str, Outcome]:
        if len(batch) == 1:
            (save,) = batch
            event_id, steps = _get_event_id(save), describe_steps(save.queue.group)
            renewed = await self._client.renew(event_id, save.generation, run=save.run, **steps)
            return {event_id: renewed}
        renewals = [
            Settlement(
                _get_event_id(save), save.generation, Renew(steps=save.queue.group), save.run
            )
            for save in batch
        ]
        results = await self._client.leases.settle(renewals)
        return {item.event_id: decode(RenewResult, item.raw) for item in results if not item.error}

    def _give_up(self, batch: list[Save]) -> None:
        if not batch:  # It is this sender's turn to take the waiting saves.
            with self._lock:
                batch, self._waiting, self._has_sender = list(self._waiting), deque(), False
        for save in batch:
            self._on_end(save, Stopped(StopReason.SHUTDOWN))


def _get_event_id(save: Save) -> str:
    event_id: str = save.queue.delivery.event.event_id
    return event_id
