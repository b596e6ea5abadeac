"""The leases that an MCP client holds.

The model refers to a lease by a random name that is valid for one claim. A late call for a lost lease
therefore has no effect, even if the same event has been claimed again.
"""

from __future__ import annotations

import hashlib
import json
import logging
import math
import secrets
import sqlite3
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, TypeVar

import anyio

from restante_agent.api_types import Ack, Claim, ClaimedEvent, FailureOutcome, Release, RenewResult
from restante_agent.client import AsyncClient
from restante_agent.clock import Clock
from restante_agent.errors import (
    CONTENT_ERRORS,
    ConfigurationError,
    InsufficientScope,
    InvalidScope,
    NotFound,
    RestanteError,
    StaleClaim,
    TurnConflict,
)
from restante_agent.mcp.errors import LEASE_LOST_STEP, RETRY_STEP, ToolFailure, sanitize
from restante_agent.mcp.watchdog import Watchdog
from restante_agent.protocol.calls import generate_key
from restante_agent.storage import CompletedEvent, Journal
from restante_agent.worker.delivery import Delivery, StopReason
from restante_agent.worker.leases import WATCH_SECONDS, LeaseRenewer
from restante_agent.worker.loop import SHUTDOWN_RETRY
from restante_agent.worker.settle import Action, make_failure, send_action
from restante_agent.worker.state import WorkerState

log = logging.getLogger("restante_agent")

MAX_REMEMBERED = 1_000
R = TypeVar("R")


@dataclass(frozen=True, slots=True)
class LeaseOptions:
    """The server's command-line options. A lease that is unused for `idle_seconds` is released."""

    projects: Sequence[str] | None = None
    lease_seconds: int = 120
    idle_seconds: float = 1800.0
    max_held: int = 10


@dataclass(slots=True, eq=False)
class Lease:
    """A claimed event and the name by which the model refers to it.

    `last_used_at` is `time.monotonic()` at the last call that named the lease. That clock ignores
    suspends and wall clock steps, neither of which means that the model has abandoned the work.
    `last_settlement` names the last attempt to end the lease, such as "ack".
    """

    delivery: Delivery
    last_used_at: float
    settling: bool = False
    last_settlement: str | None = None
    name: str = field(default_factory=lambda: f"lease_{secrets.token_hex(6)}")

    @property
    def event(self) -> ClaimedEvent:
        return self.delivery.event

    @property
    def cancel_requested(self) -> bool:
        return self.delivery.stop_reason is StopReason.CANCEL_REQUESTED


class LeaseRegistry:
    """Claims events, renews their leases and settles them. Use it from a single event loop."""

    def __init__(
        self,
        client: AsyncClient,
        state: WorkerState,
        *,
        journal: Journal,
        consumer: str,
        options: LeaseOptions,
        watchdog: Watchdog | None = None,
    ) -> None:
        self.client, self.options = client, options
        self._state, self._journal, self._consumer = state, journal, consumer
        self._watchdog = watchdog
        self._renewer = LeaseRenewer(client, state, lease_seconds=options.lease_seconds)
        self._held: dict[str, Lease] = {}
        self._end_reasons: dict[str, str] = {}
        self._results: dict[bytes, Any] = {}
        self._claim_id: str | None = None
        self._recovered = self._closed = False
        self._claiming = anyio.Lock()

    @property
    def clock(self) -> Clock:
        return self._state.clock

    @property
    def held(self) -> list[Lease]:
        self._drop_lost()
        return list(self._held.values())

    async def confirm_leases(self) -> None:
        """After a suspend, wait until each overdue lease has been either renewed or given up."""
        self._renewer.stop_expired()
        while any(not lease.delivery.lease_remaining_ms for lease in self.held):
            await anyio.sleep(WATCH_SECONDS)
            self._renewer.stop_expired()

    async def recover(self) -> None:
        """Make the events of a killed predecessor claimable, unless that has been done."""
        if not self._recovered:
            # An agent that may only read has no leases to recover.
            with suppress(InsufficientScope, InvalidScope):
                async with self._claiming:
                    await self._release_inherited()

    async def _release_inherited(self) -> None:
        # An earlier process with this name may have been killed together with its watchdog.
        if not self._recovered:
            await self.client.release_all(consumer=self._consumer)
            self._recovered = True

    async def claim(self, limit: int) -> tuple[list[Lease], Claim]:
        """Claim up to `limit` events that this machine has not finished before."""
        async with self._claiming:
            await self.confirm_leases()
            free = self.options.max_held - len(self._held)
            if free <= 0:
                raise ToolFailure(
                    f"You already hold {len(self._held)} leases, which is the limit.",
                    f"End one of them with ack, release or reject: {', '.join(self._held)}.",
                )
            if self._watchdog is not None:
                await self._watchdog.ensure_running(self._consumer)
            await self._release_inherited()
            while True:
                claim = await self._send_claim(min(limit, free))
                new = [event for event in claim.events if not await self._ack_if_finished(event)]
                # Until here, a repeat of the call gets the same events again.
                self._claim_id = None
                if new or not (claim.events or claim.spent):
                    return [self._register(event, claim.sent_at) for event in new], claim

    async def _send_claim(self, limit: int) -> Claim:
        if self._closed:
            raise ToolFailure("The MCP server is shutting down.", "Stop.")
        self._claim_id = self._claim_id or generate_key()
        return await self.client.claim(
            limit=limit,
            lease_seconds=self.options.lease_seconds,
            consumer=self._consumer,
            claim_id=self._claim_id,
            projects=self.options.projects,
        )

    def _register(self, event: ClaimedEvent, since: float) -> Lease:
        lease = Lease(self._state.add_lease(event, since=since), time.monotonic())
        self._held[lease.name] = lease
        return lease

    async def _ack_if_finished(self, event: ClaimedEvent) -> bool:
        """Repeat the ack of an event that was finished here before, and return whether it was."""
        finished: CompletedEvent | None = self._journal.find(event.event_id)
        if finished is None:
            return False
        try:
            await self.client.ack(event.event_id, event.claim_generation, result=finished.result)
        except (StaleClaim, NotFound):
            log.info("The lease expired before the ack was repeated event_id=%s", event.event_id)
        except CONTENT_ERRORS:
            # The model never learned that its result was refused, so it gets the event again.
            await self._write_journal(self._journal.forget, event.event_id)
            return False
        return True

    def find(self, name: str) -> Lease:
        """Return the held lease with this name, or raise a ToolFailure that says how it ended."""
        self._drop_lost()
        lease = self._held.get(name)
        if lease is None:
            raise self._explain_missing(name)
        if lease.settling:
            raise ToolFailure(
                "Another tool call is already acknowledging, releasing or rejecting the "
                f"event of {name}.",
                RETRY_STEP.format(wait="a few seconds"),
            )
        lease.last_used_at = time.monotonic()
        return lease

    def _explain_missing(self, name: str) -> ToolFailure:
        if name in self._end_reasons:
            return ToolFailure(self._end_reasons[name], LEASE_LOST_STEP)
        for lease in self._held.values():
            if lease.event.event_id == name:
                return ToolFailure(
                    f"{name} is an event ID, not a lease.",
                    f"Call the same tool with lease={lease.name}.",
                )
        return ToolFailure(
            f"You hold no lease named {sanitize(name)[:100]}. You hold: {', '.join(self._held) or 'none'}.",
            "Call held to see your leases, or claim to get an event.",
        )

    async def end_once(self, name: str, call: Any, end: Callable[[Lease], Awaitable[R]]) -> R:
        """End a lease with `end`, or return the earlier result if the same call has ended it.

        `call` is a JSON value that identifies the tool and its arguments.
        """
        digest = hashlib.sha256(json.dumps([name, call], sort_keys=True).encode()).digest()
        if digest not in self._results:
            self._results[digest] = await end(self.find(name))
            if len(self._results) > MAX_REMEMBERED:
                del self._results[next(iter(self._results))]
        result: R = self._results[digest]
        return result

    async def settle(self, lease: Lease, action: Action) -> Any:
        """End the lease and return the server's response. If the request is refused, it stays held."""
        event_id, name = lease.event.event_id, type(action).__name__.lower()
        replaces_ack = lease.last_settlement == "ack"
        lease.settling, lease.last_settlement = True, name
        try:
            if replaces_ack:
                await self._write_journal(self._journal.forget, event_id)
            if isinstance(action, Ack):
                await self._write_journal(self._journal.add, event_id, action.result)
            response = await send_action(self.client, lease.delivery, action)
        except (StaleClaim, NotFound):
            lease.delivery.stop(StopReason.LEASE_LOST)
            raise
        except TurnConflict as error:
            if error.is_stale:
                lease.delivery.stop(StopReason.LEASE_LOST)
            raise
        except CONTENT_ERRORS:
            await self._write_journal(self._journal.forget, event_id)
            raise
        finally:
            lease.settling = False
        self._end(lease, f"You already ended {lease.name} with {name}.")
        log.info("%s event_id=%s", name, event_id)
        return response

    async def renew(self, lease: Lease, progress: Mapping[str, Any] | None) -> RenewResult:
        """Renew a lease now and report its progress."""
        event = lease.event
        try:
            renewed = await self.client.renew(
                event.event_id,
                event.claim_generation,
                lease_seconds=self.options.lease_seconds,
                progress=progress,
            )
        except (StaleClaim, NotFound):
            lease.delivery.stop(StopReason.LEASE_LOST)
            raise
        self._state.leases.extend(
            lease.delivery,
            since=renewed.sent_at,
            remaining_seconds=renewed.lease_remaining_ms / 1000,
        )
        if renewed.cancel_requested:
            lease.delivery.stop(StopReason.CANCEL_REQUESTED)
        return renewed

    async def run(self) -> None:
        """Renew leases and release idle ones until cancelled."""
        async with anyio.create_task_group() as group:
            group.start_soon(self._renewer.watch_expiry)
            await self._renew_forever()

    async def _renew_forever(self) -> None:
        state = self._state
        while True:
            wait_seconds = min(
                state.leases.next_deadline() - state.clock.monotonic(),
                self._next_idle_at() - time.monotonic(),
            )
            if wait_seconds > 0:
                await state.wait(wait_seconds)
                continue
            for lease in self._find_idle():
                await self._release_idle(lease)
            await self._renewer.renew_due()

    async def _release_idle(self, lease: Lease) -> None:
        """Release a lease that the model has abandoned, as a failed attempt."""
        idle = f"{self.options.idle_seconds:g} seconds"
        self._end(lease, f"{lease.name} was released because no tool call used it for {idle}.")
        error = make_failure(
            "harness_silent",
            f"The MCP server released the event because no tool call used its lease for {idle}.",
            FailureOutcome.UNKNOWN,
        )
        try:
            await send_action(self._renewer.client, lease.delivery, Release(error=error))
        except RestanteError as failure:
            log.warning(
                "Cannot release an idle lease event_id=%s error=%s", lease.event.event_id, failure
            )

    async def close(self) -> None:
        """Release all leases without counting an attempt. The watchdog takes over if that fails."""
        self._closed = True
        claim_unanswered = self._claim_id is not None
        if self._held or claim_unanswered:
            client = self.client.with_options(retry=SHUTDOWN_RETRY, read_seconds=5.0)
            try:
                await client.release_all(consumer=self._consumer)
            except RestanteError as error:
                log.warning("Cannot release the leases at exit error=%s", error)
                return
        # An unanswered claim can still commit after the release, so the watchdog repeats it.
        if self._watchdog is not None and not claim_unanswered:
            self._watchdog.dismiss()

    def _find_idle(self) -> list[Lease]:
        cutoff = time.monotonic() - self.options.idle_seconds
        return [lease for lease in self.held if lease.last_used_at <= cutoff and not lease.settling]

    def _next_idle_at(self) -> float:
        times = (lease.last_used_at for lease in self.held if not lease.settling)
        return min(times, default=math.inf) + self.options.idle_seconds

    def _drop_lost(self) -> None:
        for lease in [lease for lease in self._held.values() if lease.delivery.must_stop]:
            hint = (
                f" Your earlier {lease.last_settlement} may have succeeded."
                if lease.last_settlement
                else ""
            )
            self._end(
                lease,
                f"You no longer hold {lease.name}: it expired, or the event was released or "
                "finished elsewhere. A lease expires if it cannot be renewed, for example while "
                f"this machine sleeps or is offline.{hint}",
            )

    def _end(self, lease: Lease, reason: str) -> None:
        if self._held.pop(lease.name, None) is None:
            return
        self._state.leases.remove(lease.delivery)
        self._end_reasons[lease.name] = reason
        if len(self._end_reasons) > MAX_REMEMBERED:
            del self._end_reasons[next(iter(self._end_reasons))]
        self._state.changed.notify_all()

    async def _write_journal(self, write: Callable[..., None], *arguments: Any) -> None:
        try:
            await anyio.to_thread.run_sync(write, *arguments)
        except (sqlite3.Error, OSError) as error:
            raise ConfigurationError(
                f"The journal of completed events cannot be written ({error})."
            ) from error
