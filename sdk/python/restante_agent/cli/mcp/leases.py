"""Renew the leases that an MCP client holds, and release them when it is idle or gone."""

from __future__ import annotations

import logging
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

import anyio

from restante_agent.api_types.leases import FailureOutcome, Release, Renew, Settlement
from restante_agent.cli.mcp.watchdog import Watchdog
from restante_agent.client import AsyncClient
from restante_agent.clock import elapsed_seconds
from restante_agent.errors import InsufficientScope, InvalidScope, RestanteError
from restante_agent.messages import NO_RETRY
from restante_agent.worker.leases import RENEW_MIN_FRACTION, RETRY_FRACTION
from restante_agent.worker.loop import SHUTDOWN_RETRY
from restante_agent.worker.settle import make_failure

log = logging.getLogger("restante_agent")

CHECK_SECONDS = 0.25


@dataclass(slots=True)
class _Lease:
    generation: int
    used_at: float  # From `time.monotonic`, because a suspend is not idle time.
    renew_at: float  # From `elapsed_seconds`, because a lease runs out during a suspend.


class LeaseKeeper:
    """The leases of one consumer, by event ID.

    Only the server decides that a lease has ended. Until it says so, renewal continues.
    """

    def __init__(
        self,
        client: AsyncClient,
        watchdog: Watchdog,
        *,
        consumer: str,
        lease_seconds: int,
        idle_seconds: float,
    ) -> None:
        self._client, self._watchdog, self._consumer = client, watchdog, consumer
        self._lease_seconds, self._idle_seconds = lease_seconds, idle_seconds
        self._leases: dict[str, _Lease] = {}
        self._recovering, self._recovered = anyio.Lock(), False
        self._unanswered_claims = 0

    async def recover(self) -> None:
        """Release, once, the leases of a predecessor that was killed together with its watchdog."""
        async with self._recovering:
            if not self._recovered:
                with suppress(InsufficientScope, InvalidScope):  # This agent cannot hold leases.
                    await self._client.release_all(consumer=self._consumer)
                self._recovered = True

    @asynccontextmanager
    async def claiming(self) -> AsyncIterator[None]:
        """Enclose a call that may claim, so that its leases are released even if it gets no answer."""
        await self._watchdog.ensure_running(self._consumer)
        self._unanswered_claims += 1
        yield
        self._unanswered_claims -= 1

    def update(self, tool: object, report: Mapping[str, Sequence[str]]) -> None:
        """Apply a tool result's `held` and `ended` lists of `<event_id>:<claim_generation>`.

        Only `claim` and `held` add leases. Other tools may repeat a handle that the model made up.
        """
        for event_id, generation in map(_parse_handle, report.get("held", ())):
            lease = self._leases.get(event_id)
            if tool == "claim":
                self._leases[event_id] = _Lease(generation, time.monotonic(), self._plan_renewal())
            elif tool == "held":
                if lease is None or lease.generation < generation:  # Its claim got no answer.
                    self._leases[event_id] = _Lease(generation, time.monotonic(), renew_at=0.0)
            elif lease is not None:
                lease.used_at = time.monotonic()
        for event_id, generation in map(_parse_handle, report.get("ended", ())):
            self._forget(event_id, generation)

    async def release(self, handles: Sequence[str]) -> None:
        """Release leases that the MCP client never received, without counting an attempt."""
        releases = {
            event_id: Settlement(event_id, generation, Release())
            for event_id, generation in map(_parse_handle, handles)
        }
        if releases:
            await self._settle(self._client, releases)

    async def run(self) -> None:
        """Renew leases and release idle ones until cancelled."""
        # No retries and a short timeout: a request that hangs must leave time for the next one.
        read_seconds = max(1.0, min(10.0, self._lease_seconds / 10))
        client = self._client.with_options(retry=NO_RETRY, read_seconds=read_seconds)
        while True:
            await anyio.sleep(CHECK_SECONDS)
            if due := self._take_due():
                await self._settle(client, due)

    def _take_due(self) -> dict[str, Settlement]:
        """Return the action that each lease needs now, and schedule a retry for each renewal."""
        due, now = {}, elapsed_seconds()
        for event_id, lease in list(self._leases.items()):
            if time.monotonic() - lease.used_at >= self._idle_seconds:
                del self._leases[event_id]
                message = (
                    "The MCP proxy released the event because no tool call used its lease for "
                    f"{self._idle_seconds:g} seconds."
                )
                failure = make_failure("harness_silent", message, FailureOutcome.UNKNOWN)
                due[event_id] = Settlement(event_id, lease.generation, Release(error=failure))
            elif lease.renew_at <= now:
                lease.renew_at = now + self._lease_seconds * RETRY_FRACTION
                due[event_id] = Settlement(event_id, lease.generation, Renew(self._lease_seconds))
        return due

    async def _settle(self, client: AsyncClient, due: Mapping[str, Settlement]) -> None:
        renew_at = self._plan_renewal()
        try:
            results = await client.settle(list(due.values()))
        except RestanteError as error:
            log.warning("Cannot renew or release leases count=%d error=%s", len(due), error)
            return
        for result in results:
            if result.error is not None:
                self._forget(result.event_id, due[result.event_id].claim_generation)
            elif result.event_id in self._leases:
                self._leases[result.event_id].renew_at = renew_at

    def _plan_renewal(self) -> float:
        return elapsed_seconds() + self._lease_seconds * RENEW_MIN_FRACTION

    def _forget(self, event_id: str, generation: int) -> None:
        """Stop renewing a lease, unless the event has been claimed again since."""
        if event_id in self._leases and self._leases[event_id].generation == generation:
            del self._leases[event_id]

    async def close(self) -> None:
        """Release all leases without counting an attempt. The watchdog takes over if that fails."""
        if self._leases or self._unanswered_claims:
            client = self._client.with_options(retry=SHUTDOWN_RETRY, read_seconds=5.0)
            try:
                await client.release_all(consumer=self._consumer)
            except RestanteError as error:
                log.warning("Cannot release the leases at exit error=%s", error)
                return
        # An unanswered claim can still commit after the release, so the watchdog repeats it.
        if not self._unanswered_claims:
            self._watchdog.dismiss()


def _parse_handle(handle: str) -> tuple[str, int]:
    event_id, _, generation = handle.partition(":")
    return event_id, int(generation)
