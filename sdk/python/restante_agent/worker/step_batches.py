"""Send the steps that finish during another step's request together, in one request."""

from __future__ import annotations

from concurrent.futures import Future
from dataclasses import dataclass, field
from threading import Lock

from restante_agent import _json, errors
from restante_agent._internal.event_loops import is_in_task, wait_until_done
from restante_agent.client import AsyncApi
from restante_agent.types import Renew, RenewResult, RunReport, Settlement, Step
from restante_agent.types.decoding import decode
from restante_agent.worker.settlement_queue import (
    ITEM_OVERHEAD_BYTES,
    is_internal_error,
    is_refused_batch,
)

MAX_WAIT_SECONDS = 0.01
"""How long a batch waits for the previous one, so that a slow request holds up no other job."""
MAX_BATCH_BYTES = 56 * 1024
"""Below the lowest body limit that a server can have. A step that does not fit is sent alone."""


@dataclass(slots=True)
class _Batch:
    renewals: dict[str, Settlement] = field(default_factory=dict)
    size: int = 0
    saved: dict[str, RenewResult] = field(default_factory=dict)
    done: Future[None] = field(default_factory=Future)


class StepBatcher:
    """Sends a worker's steps. The first step of a batch makes the request, and the others wait."""

    def __init__(self, client: AsyncApi) -> None:
        self._client, self._lock = client, Lock()
        self._previous, self._next = _Batch(), _Batch()
        self._previous.done.set_result(None)

    async def send(
        self, event_id: str, generation: int, step: Step, run: RunReport | None
    ) -> RenewResult:
        """Save a step like `Client.renew`. A step that a batch did not save is sent again alone."""
        size = ITEM_OVERHEAD_BYTES + len(_json.dumps(step))
        with self._lock:
            batch = self._next
            is_first = not batch.renewals
            if fits := event_id not in batch.renewals and batch.size + size <= MAX_BATCH_BYTES:
                batch.renewals[event_id] = Settlement(event_id, generation, Renew(step=step), run)
                batch.size += size
        if fits and is_first:
            try:
                await self._close(batch)
                if len(batch.renewals) == 1:
                    return await self._client.renew(event_id, generation, step=step, run=run)
                await self._send_batch(batch)
            finally:
                if not batch.done.done():
                    batch.done.set_result(None)
        if fits:
            await wait_until_done(batch.done, is_async=is_in_task())
            batch.done.result()
            if saved := batch.saved.get(event_id):
                return saved
        return await self._client.renew(event_id, generation, step=step, run=run)

    async def _close(self, batch: _Batch) -> None:
        """Let further steps join until the previous request has ended."""
        await wait_until_done(
            self._previous.done, is_async=is_in_task(), timeout_seconds=MAX_WAIT_SECONDS
        )
        with self._lock:
            self._previous, self._next = batch, _Batch()

    async def _send_batch(self, batch: _Batch) -> None:
        try:
            for result in await self._client.leases.settle(list(batch.renewals.values())):
                if result.error is None:
                    batch.saved[result.event_id] = decode(RenewResult, result.raw)
        except errors.RestanteError as error:
            if not (is_refused_batch(error) or is_internal_error(error)):
                batch.done.set_exception(error)
