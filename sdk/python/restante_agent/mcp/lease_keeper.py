"""Renew and resume the leases that an MCP client holds, and release them when it is idle or gone.

A resumed lease has a new generation, but the model keeps its handle. The proxy tells the server
which generation the handle now stands for.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

import anyio

from restante_agent._internal.clock import Stopwatch, elapsed_seconds
from restante_agent._internal.logs import log
from restante_agent._internal.state_directory import Consumer
from restante_agent.client import AsyncClient
from restante_agent.errors import InsufficientScope, InvalidScope, RestanteError
from restante_agent.mcp.watchdog import Watchdog
from restante_agent.resources.base import generate_key
from restante_agent.types import FailureOutcome, Renew, Settlement
from restante_agent.types.outcomes import AttemptFailed, Release
from restante_agent.worker.loop import SHUTDOWN_RETRY
from restante_agent.worker.state import (
    MAX_RENEW_SECONDS,
    MAX_RETRY_SECONDS,
    RENEW_MIN_FRACTION,
    RETRY_FRACTION,
)

CHECK_SECONDS = 0.25


@dataclass(slots=True)
class _Lease:
    """A lease. `used_at` is a reading of the stopwatch, because a suspend is not idle time."""

    claim_id: str
    first_generation: int
    generation: int
    used_at: float
    renew_at: float = 0.0
    expires_at: float = math.inf
    release: Release | AttemptFailed | None = None  # Sent in place of the next renewal.

    def extend(self, since: float, seconds: float) -> None:
        self.renew_at = since + min(seconds * RENEW_MIN_FRACTION, MAX_RENEW_SECONDS)
        self.expires_at = since + seconds


class LeaseKeeper:
    """The leases of one consumer, by event ID.

    Only the server decides that a lease has ended. Until it says so, renewal continues.
    """

    def __init__(
        self,
        client: AsyncClient,
        watchdog: Watchdog,
        *,
        consumer: Consumer,
        lease_seconds: int,
        idle_seconds: float,
    ) -> None:
        self._client, self._watchdog, self._consumer = client, watchdog, consumer.name
        self._slot = consumer
        self._lease_seconds, self._idle_seconds = lease_seconds, idle_seconds
        self._leases: dict[str, _Lease] = {}
        self.can_claim = False  # Known after `recover`.
        self._recovering, self._recovered = anyio.Lock(), False
        self._unanswered_claims: dict[str, float] = {}  # When to look for each one's leases.
        self._awake_time, self._resuming = Stopwatch(), anyio.Lock()
        # No retries and a short timeout: a request that hangs must leave time for the next one.
        read_seconds = max(1.0, min(10.0, lease_seconds / 10))
        self._background = client.with_options(max_retries=0, timeout=read_seconds)

    async def recover(self) -> None:
        """Release, once, the leases of a predecessor that was killed together with its watchdog."""
        async with self._recovering:
            if not self._recovered:
                with suppress(InsufficientScope, InvalidScope):  # This agent cannot hold leases.
                    for name in self._slot.list_inherited():
                        await self._client.leases.release_all(consumer=name)
                    self._slot.forget_previous()
                    self.can_claim = True
                self._recovered = True

    @asynccontextmanager
    async def claiming(self) -> AsyncIterator[str]:
        """Enclose a call that may claim, and yield its claim ID.

        If the call gets no answer, the ID is kept, so that its leases use no attempt.
        """
        await self._watchdog.ensure_running(self._consumer)
        self._unanswered_claims[claim_id := generate_key()] = math.inf
        try:
            yield claim_id
        except BaseException:
            self._unanswered_claims[claim_id] = elapsed_seconds() + self._lease_seconds
            raise
        del self._unanswered_claims[claim_id]

    def list_resumed(self, message: bytes) -> dict[str, str]:
        """Return `<first generation>:<generation>` for a message's resumed leases, by event ID."""
        return {
            event_id: f"{lease.first_generation}:{lease.generation}"
            for event_id, lease in self._leases.items()
            if lease.generation != lease.first_generation and event_id.encode() in message
        }

    def add(self, handles: Sequence[str], claim_id: str, since: float) -> None:
        """Keep the leases of a claim that was sent at the time `since`. Known ones stay as they are."""
        for event_id, generation in map(_parse_handle, handles):
            if event_id in self._leases and generation <= self._leases[event_id].generation:
                continue
            lease = _Lease(claim_id, generation, generation, self._awake_time.read())
            self._leases[event_id] = lease
            lease.extend(since, self._lease_seconds)

    async def add_unanswered(self) -> None:
        """Keep the leases of claims that got no answer, because the model is about to list them."""
        for claim_id in list(self._unanswered_claims):
            claim = await self._background.leases.resume(claim_id, consumer=self._consumer)
            for event in claim.events:
                generation, used_at = event.claim_generation, self._awake_time.read()
                self._leases.setdefault(
                    event.event_id, _Lease(claim_id, generation, generation, used_at)
                )

    def update(self, report: Mapping[str, Sequence[str]]) -> None:
        """Apply a tool result's `held` and `ended` lists of `<event_id>:<claim_generation>`."""
        for event_id, _ in map(_parse_handle, report.get("held", ())):
            if lease := self._leases.get(event_id):
                lease.used_at = self._awake_time.read()
        for event_id, generation in map(_parse_handle, report.get("ended", ())):
            lease = self._leases.get(event_id)
            if lease and lease.first_generation <= generation <= lease.generation:
                del self._leases[event_id]

    async def resume_expired(self, refused: Sequence[str] = ()) -> None:
        """Resume the leases that have run out, or whose handles the server has `refused`.

        Raises:
            RestanteError: A request failed. The leases are kept.

        """
        for event_id, _ in map(_parse_handle, refused):
            if lease := self._leases.get(event_id):
                lease.expires_at = 0.0
        async with self._resuming:
            now = elapsed_seconds()
            expired = {lease.claim_id for lease in self._leases.values() if lease.expires_at <= now}
            expired |= {id_ for id_, due_at in self._unanswered_claims.items() if due_at <= now}
            for claim_id in expired:
                await self._resume(claim_id)

    def release(self, handles: Sequence[str]) -> None:
        """Release leases that the MCP client never received, without counting an attempt."""
        for event_id, _ in map(_parse_handle, handles):
            if lease := self._leases.get(event_id):
                lease.release, lease.renew_at = Release(), 0.0

    async def run(self) -> None:
        """Renew and resume leases, and release idle ones, until cancelled."""
        retry_at = 0.0
        while True:
            await anyio.sleep(CHECK_SECONDS)
            self._release_idle()
            if elapsed_seconds() < retry_at:
                continue
            try:
                await self.resume_expired()
                await self._settle_due()
                self._awake_time.is_paused = False
            except RestanteError as error:
                self._awake_time.is_paused = True  # The model cannot use a lease either.
                log.warning("Cannot renew or release leases error=%s", error)
                delay = min(self._lease_seconds * RETRY_FRACTION, MAX_RETRY_SECONDS)
                retry_at = elapsed_seconds() + delay

    def _release_idle(self) -> None:
        idle_since = self._awake_time.read() - self._idle_seconds
        for lease in self._leases.values():
            if lease.used_at <= idle_since and lease.release is None:
                message = (
                    "The MCP proxy released the event because no tool call used its lease for "
                    f"{self._idle_seconds:g} seconds."
                )
                failure = AttemptFailed("harness_silent", message, outcome=FailureOutcome.UNKNOWN)
                lease.release, lease.renew_at = failure, 0.0

    async def _settle_due(self) -> None:
        now, renewal = elapsed_seconds(), Renew(self._lease_seconds)
        due = {id_: lease for id_, lease in self._leases.items() if lease.renew_at <= now}
        sent = [
            Settlement(id_, lease.generation, lease.release or renewal)
            for id_, lease in due.items()
        ]
        for result in await self._background.leases.settle(sent) if sent else ():
            lease = due[result.event_id]
            if result.error is not None:
                lease.expires_at = 0.0
            elif result.status != "claimed":
                self._forget(result.event_id, lease)
            elif lease.release is None:
                lease.extend(now, self._lease_seconds)

    async def _resume(self, claim_id: str) -> None:
        held = {id_: lease for id_, lease in self._leases.items() if lease.claim_id == claim_id}
        claim = await self._background.leases.resume(
            claim_id,
            {event_id: lease.generation for event_id, lease in held.items()},
            failed={
                event_id: lease.release
                for event_id, lease in held.items()
                if isinstance(lease.release, AttemptFailed)
            },
            consumer=self._consumer,
            lease_seconds=self._lease_seconds,
        )
        self._unanswered_claims.pop(claim_id, None)
        for event in claim.events:
            seconds = event.lease_remaining_ms / 1000
            if lease := held.pop(event.event_id, None):
                lease.generation = event.claim_generation
                lease.extend(claim.sent_at, seconds)
            else:
                self._unanswered_claims[claim_id] = elapsed_seconds() + seconds
        for event_id, lease in held.items():
            self._forget(event_id, lease)

    def _forget(self, event_id: str, lease: _Lease) -> None:
        """Stop renewing a lease, unless the event has been claimed again since."""
        if self._leases.get(event_id) is lease:
            del self._leases[event_id]

    async def close(self) -> None:
        """Release all leases without counting an attempt. The watchdog takes over if that fails."""
        if self._leases or self._unanswered_claims:
            client = self._client.with_options(max_retries=SHUTDOWN_RETRY, timeout=5.0)
            try:
                await self.resume_expired()
                await client.leases.release_all(consumer=self._consumer)
            except RestanteError as error:
                log.warning("Cannot release the leases at exit error=%s", error)
                return
        # An unanswered claim can still commit after the release, so the watchdog repeats it.
        if not self._unanswered_claims:
            self._watchdog.dismiss()


def _parse_handle(handle: str) -> tuple[str, int]:
    event_id, _, generation = handle.partition(":")
    return event_id, int(generation)
