"""The worker's main loop: claim events, run the handler for each, and settle them.

The loop is written once, as coroutines. `AsyncAgent` runs them as tasks. `Agent` runs each in a
thread, where every ``await`` simply blocks. `Runtime` is the only part that differs.

A claim starts one job for each free handler slot. Each job then works through the prefetched
events, so a fast handler costs one request and one switch between threads for a whole batch.

A handler that waits for another agent adds a slot for that time. Otherwise two agents that ask each
other would both wait forever. It does not queue for a slot afterwards, because the handler in that
slot may need a lock that the first one holds.
"""

from __future__ import annotations

import math
import os
import sqlite3
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from typing import Any, NoReturn, Protocol

from restante_agent import errors
from restante_agent._internal.checks import (
    HandlerDidNotRun,
    check_blocking_function,
    check_projects,
    check_seconds,
)
from restante_agent._internal.handler_context import HandlerContext
from restante_agent._internal.http import RetryPolicy
from restante_agent._internal.logs import log
from restante_agent._internal.process_state import identify_process
from restante_agent._internal.state_directory import Consumer
from restante_agent.client import AsyncApi
from restante_agent.job import outcomes
from restante_agent.job.handler_run import HandlerRun
from restante_agent.job.store import Work
from restante_agent.memory import fetch_consistent_state
from restante_agent.resources.base import generate_key
from restante_agent.types import Claim, FailureOutcome, State, StopReason, Summary
from restante_agent.types.outcomes import Ack, Action, AttemptFailed, Outage, Reject
from restante_agent.worker import actions
from restante_agent.worker.backoff import (
    SCOPE_RETRY_SECONDS,
    AccessLog,
    describe_cursor_gone,
    describe_throttle,
)
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.journal import Journal, Position
from restante_agent.worker.outage import HandlerStart
from restante_agent.worker.prefetch import Prefetcher, make_untried_release
from restante_agent.worker.renewer import LeaseRenewer
from restante_agent.worker.settlement_queue import Finished, Settler, is_refused_batch
from restante_agent.worker.state import Outcome, WorkerState
from restante_agent.worker.step_saver import StepSaver
from restante_agent.worker.stream import NotificationListener

Recovery = Callable[[errors.CursorGone, State | None], None]

_DRAIN_ENDED = (
    "Stopping before all events are finished, so their unsaved work may be repeated. To wait longer,"
    " increase drain_seconds (--drain). count=%d"
)

GIVE_UP_SECONDS = 60.0
"""How long a run with `until_empty` waits for the server or the end of an outage by default."""
MAX_WAITING = 32
"""How many handlers may wait for other agents without occupying a slot, by default."""
STOP_GRACE_SECONDS = 5.0
"""How long handlers get to return after they are told to stop."""
LONG_POLL_SECONDS = 1
"""How long a claim with acks waits for the next event, and so delays their results and a stop.

A stop does not abort it. Behind a proxy, the server could still claim an event for the request.
"""
LONG_POLL_WINDOW_SECONDS = 10.0
"""Claims wait only this long after an empty claim, because only those advance the saved position."""
HEAD_REFRESH_SECONDS = 600.0
"""How often a worker without a stream requests the head of the inbox."""
SHUTDOWN_RETRY = RetryPolicy(attempts=3, budget_seconds=3.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerConfig:
    """The validated options of one run. `Agent` and `Agent.run` describe them."""

    concurrency: int = 1
    max_waiting: int = MAX_WAITING
    lease_seconds: int = 60
    projects: Sequence[str] | None = None
    drain_seconds: float = 20.0
    recovery: Recovery | None = None
    stream: bool = True
    prefetch: bool = True
    send_traces: bool = True
    outage_errors: tuple[type[Exception], ...] = ()
    until_empty: bool = False
    give_up_seconds: float | None = None

    def __post_init__(self) -> None:
        check_projects(self.projects)
        if self.recovery is not None:
            check_blocking_function(self.recovery, "recovery", "error", "state")
        _check_range("concurrency", self.concurrency, 1, 1000)
        _check_range("max_waiting", self.max_waiting, 0, 1000)
        _check_range("lease_seconds", self.lease_seconds, 1, 43_200)
        _check_range("drain_seconds", self.drain_seconds, 0)
        _check_range("give_up_seconds", self.give_up_seconds or 0, 0)


def _check_range(name: str, value: float, low: int, high: float = math.inf) -> None:
    if name.endswith("_seconds"):
        check_seconds(**{name: value})
    if not low <= value <= high:
        allowed = f"at least {low}" if high == math.inf else f"between {low} and {high}"
        raise errors.ConfigurationError(f"{name} must be {allowed}, but it is {value}.")


class Runtime(Protocol):
    """The concurrency model of a worker: threads or async tasks."""

    is_async: bool

    def start(self, job: Work) -> None:
        """Run a job in the background, until it returns or the run ends."""

    def submit(self, job: Work, *, busy_slots: int) -> None:
        """Run a job in a handler slot. `busy_slots` is the number of slots in use, with this one."""

    def call_from_anywhere(self, function: Callable[[], None]) -> None:
        """Call a function that changes the worker's state. The caller may be any thread."""

    def run_io(self, function: Callable[[], None]) -> Awaitable[None]:
        """Call a function that blocks on disk I/O."""

    def cancel_on_stop(
        self, delivery: WorkerDelivery
    ) -> AbstractContextManager[object, bool | None]:
        """Leave the block with `Stopped` when the delivery is stopped, if the runtime can do that."""

    def shield(self) -> AbstractContextManager[object, bool | None]:
        """Protect the block from cancellation."""


class Worker:
    """One run of an agent."""

    def __init__(
        self,
        client: AsyncApi,
        handler: Callable[[WorkerDelivery], Any],
        runtime: Runtime,
        state: WorkerState,
        journal: Journal,
        consumer: Consumer,
        config: WorkerConfig,
    ) -> None:
        self._client, self._handler, self._runtime = client, handler, runtime
        self._state, self._journal, self._config = state, journal, config
        self._consumer = consumer.name
        self._renewer = LeaseRenewer(
            client,
            state,
            consumer=consumer.name,
            lease_seconds=config.lease_seconds,
            give_up_seconds=config.give_up_seconds,
        )
        self._settler = Settler(client, state, journal, self._renewer, runtime.run_io)
        self._fetcher = Fetcher(client, state, journal, self._settler, consumer, config)
        self._step_saver = StepSaver(
            client,
            state,
            self._renewer,
            runtime.start,
            runtime.call_from_anywhere,
            lease_seconds=config.lease_seconds,
            is_async=runtime.is_async,
        )
        self._prefetcher = Prefetcher(enabled=config.prefetch)
        self._process = identify_process()
        self._busy_slots = 0
        self._waits: dict[WorkerDelivery, int] = {}  # The open `ask` calls of each running handler.
        self._stream = NotificationListener(client, state)

    async def run(self) -> Summary:
        """Process events until the worker stops. Return the counts, or raise the fatal error."""
        loops: list[Work] = [self._settler.run, self._renewer.run, self._renewer.watch_expiry]
        if self._config.stream:
            loops += [self._stream.run, self._stream.watch_silence]
        for loop in loops:
            self._runtime.start(partial(self._guard, loop))
        try:
            await self._claim_events()
        except errors.RestanteError as error:
            self._state.fail(error)
        finally:
            with self._runtime.shield():
                await self._shut_down()
        if self._state.fatal_error is not None:
            raise self._state.fatal_error
        with self._state.changed:
            return Summary(**self._state.counts)

    async def process(self, delivery: WorkerDelivery) -> None:
        """Handle one event unless it is in the journal, and pass the outcome to the settler."""
        with self._state.changed:
            if (start := self._state.outage.start_handler(delivery)) is None:
                self._settler.release_untried([delivery])
                return
        completed, delivery.step_store = delivery.completed, self._step_saver
        action = Ack(completed.result) if completed else await self._run_handler(delivery)
        if action := self._update_outage(delivery, start, action):
            action = action if self._config.send_traces else outcomes.remove_trace(action)
            await self._settler.settle(delivery, action, known=bool(completed))
        else:
            with self._state.changed:
                self._state.finish(delivery, Outcome.STOPPED)

    def _update_outage(
        self, delivery: WorkerDelivery, start: HandlerStart, action: Action | None
    ) -> Action | None:
        """Let a handler's action begin, extend or end an outage. Return the action to send."""
        state, ending = self._state, outcomes.get_ending(action) if action else None
        with state.changed:
            was_active = state.outage.is_active
            if action and isinstance(ending, Outage):
                delay = state.outage.record_outage(delivery, start, ending.reason, ending.seconds)
                action = outcomes.replace_release(action, Outage(ending.reason, delay))
            else:
                state.outage.record_result(delivery, start, ending)
            if was_active or state.outage.is_active:
                state.schedule.wake()
                state.changed.notify_all()
        return action

    async def _claim_events(self) -> None:
        state, outage = self._state, self._state.outage
        must_confirm, limit = False, 0
        while free := await self._wait_for_capacity(claim_when_idle=must_confirm):
            limit = max(limit, free)  # A retry may return the events of the claim that failed.
            with state.changed:
                prefetch, was_idle = self._prefetcher.count_extra(limit), not len(state.leases)
                probe, state.is_claiming = outage.is_active, True
            fetch = self._fetcher.fetch
            claim = await (fetch(1, probe=True) if probe else fetch(limit, prefetch))
            with state.changed:
                state.is_claiming = False
                if claim is None:
                    continue
                new = self._return_to_handlers(claim)
                self._prefetcher.record_claim(len(claim.events), state.clock.monotonic())
                # After a claim with settlements, `claimable` is only a lower bound.
                if claim.events and claim.results:
                    state.schedule.wake()
            self._start_handlers(self._keep_probe(self._accept(new)), limit)
            limit = 0
            # Only a claim made while no event was held proves that the inbox is empty, because
            # settling an event can make the next event of its ordering key claimable.
            is_empty = not (claim.events or claim.claimable or claim.spent)
            if self._config.until_empty and was_idle and is_empty:
                outage.raise_if_postponed()
                return
            must_confirm = self._config.until_empty and (bool(claim.events) or not was_idle)

    async def _wait_for_capacity(self, *, claim_when_idle: bool) -> int:
        """Wait until a claim is due, and return the number of free handler slots. 0 means stop."""
        state, prefetcher = self._state, self._prefetcher
        with state.changed:
            while not state.stopping:
                now = state.clock.monotonic()
                self._release_overdue(now)
                if prefetcher.waiting:
                    await state.wait(prefetcher.release_at() - now)
                    continue
                if claim_when_idle and not len(state.leases):
                    state.schedule.wake()
                free = self._count_free_slots() - self._settler.backlog
                if state.leases.find_expired(now):  # A claim could take what is about to resume.
                    free = 0
                if self._config.give_up_seconds is not None and not len(state.leases):
                    state.outage.limit_wait(self._config.give_up_seconds)
                delay = max(state.schedule.due_at(), self._get_probe_time()) - now
                if free > 0 and delay <= 0:
                    return free
                if delay > 0:
                    self._settler.flush()  # No claim is coming that could carry them.
                await state.wait(delay if free > 0 else None)
        return 0

    def _get_probe_time(self) -> float:
        probe = self._state.outage.probe
        return self._state.outage.due_at(probe_is_asking=bool(probe and self._waits.get(probe)))

    def _keep_probe(self, deliveries: list[WorkerDelivery]) -> list[WorkerDelivery]:
        """Return the events to handle. In an outage, release all but the one to try."""
        state = self._state
        with state.changed:
            if not (state.outage.is_active and deliveries):
                return deliveries
            if self._get_probe_time() > state.clock.monotonic():  # It began during the claim.
                self._settler.release_untried(deliveries)
                return []
            state.outage.start_probe(deliveries[0])
            self._settler.release_untried(deliveries[1:])
        return deliveries[:1]

    def _count_free_slots(self) -> int:
        """Return how many handlers may start. It is negative if handlers resumed after a wait."""
        waiting = len([count for count in self._waits.values() if count != 0])
        return self._config.concurrency + min(waiting, self._config.max_waiting) - self._busy_slots

    @contextmanager
    def _waiting(self, delivery: WorkerDelivery) -> Iterator[None]:
        """Let another handler start while the handler of `delivery` is in the block."""
        if identify_process() != self._process:  # The handler forked, and this is its child.
            yield
            return

        def count(change: int) -> None:
            with self._state.changed:
                if delivery in self._waits:  # A task or thread can outlive its handler.
                    self._waits[delivery] += change
                    self._state.changed.notify_all()

        self._runtime.call_from_anywhere(partial(count, 1))
        try:
            yield
        finally:
            self._runtime.call_from_anywhere(partial(count, -1))

    @contextmanager
    def _enter_handler(self, delivery: WorkerDelivery) -> Iterator[None]:
        """Count the block as the running handler of a delivery, which a stop can cancel."""
        with self._state.changed:
            self._waits[delivery] = 0
        try:
            with self._runtime.cancel_on_stop(delivery):
                yield
        finally:
            if identify_process() != self._process:
                _exit_forked_handler(sys.exception())
            with self._state.changed:
                del self._waits[delivery]

    def _return_to_handlers(self, claim: Claim) -> Claim:
        """Give running handlers their own events, and return the claim without them.

        A claim that began before a sleep can take an event whose lease ran out during that sleep.
        """
        running = {
            (d.event.event_id, d.generation + 1): d for d in self._waits if not d.stop_reason
        }
        if not running:
            return claim
        others = []
        for event in claim.events:
            delivery = running.get((event.event_id, event.claim_generation))
            if delivery is None or delivery.lease_remaining_ms:
                others.append(event)
            else:
                self._state.lapsed_claims.add(delivery.claim_id)
                self._state.resume_lease(delivery, event, claim)
                self._state.changed.notify_all()
        return replace(claim, events=tuple(others))

    def _accept(self, claim: Claim) -> list[WorkerDelivery]:
        """Return a claim's deliveries, with their journal entries, and track their leases."""
        deliveries = self._state.add_leases(claim)
        try:
            completed = self._journal.find_all([event.event_id for event in claim.events])
        except (sqlite3.Error, OSError) as error:
            with self._state.changed:
                self._settler.release_untried(deliveries)
            raise errors.ConfigurationError(
                f"The journal of completed events cannot be read ({error}). Check the disk space"
                " and the permissions of the state directory."
            ) from error
        for delivery in deliveries:
            delivery.completed = completed.get(delivery.event.event_id)
        return deliveries

    def _start_handlers(self, deliveries: list[WorkerDelivery], limit: int) -> None:
        """Start at least the first `limit` events of a claim, and let the others wait for a slot.

        After a stop, start none. The shutdown releases them.
        """
        with self._state.changed:
            starting = 0 if self._state.stopping else max(limit, self._count_free_slots())
            first = deliveries[:starting]
            self._prefetcher.waiting.extend(deliveries[len(first) :])
            busy_slots = self._busy_slots = self._busy_slots + len(first)
        for delivery in first:
            job = partial(self._guard, partial(self._run_slot, delivery))
            self._runtime.submit(job, busy_slots=busy_slots)

    async def _run_slot(self, first: WorkerDelivery) -> None:
        """Process `first`, and then prefetched events until none is waiting."""
        state, prefetcher = self._state, self._prefetcher
        delivery, started_at = first, state.clock.monotonic()
        try:
            while True:
                await self.process(delivery)
                with state.changed:
                    now = state.clock.monotonic()
                    prefetcher.record_handled(now - started_at)
                    self._release_overdue(now)
                    if not prefetcher.waiting:
                        self._free_slot()
                        return
                    delivery, started_at = prefetcher.waiting.popleft(), now
        except BaseException:
            with state.changed:
                state.finish(delivery, Outcome.UNSETTLED)
                self._free_slot()
            raise

    def _free_slot(self) -> None:
        self._busy_slots -= 1
        self._state.changed.notify_all()

    def _release_overdue(self, now: float) -> None:
        """Release the waiting events if they have waited too long, in an outage and after a stop."""
        prefetcher = self._prefetcher
        is_paused = self._state.stopping or self._state.outage.is_active
        if prefetcher.waiting and (is_paused or prefetcher.release_at() <= now):
            self._settler.release_untried(prefetcher.take_all())

    async def _run_handler(self, delivery: WorkerDelivery) -> Action | None:
        """Call the handler and return what to send to the server, or None if the lease is gone."""
        if not delivery.lease_remaining_ms:  # The machine was suspended since the claim.
            delivery.stop(StopReason.LEASE_EXPIRED)
        if delivery.stop_reason is not None:
            return outcomes.action_for_stop(delivery)
        event, waiting = delivery.event, partial(self._waiting, delivery)
        agent_id = self._client.agent_id
        context = HandlerContext(event.event_id, waiting, event.project, agent_id, delivery)
        is_async, outage_errors = self._runtime.is_async, self._config.outage_errors
        run = HandlerRun(delivery, context, is_async=is_async, outage_errors=outage_errors)
        try:
            return await run.execute(self._handler, awaits=is_async, scope=self._enter_handler)
        except HandlerDidNotRun as error:
            self._state.fail(error)
            return make_untried_release(event)

    async def _guard(self, job: Work) -> None:
        """Run a background job, and stop the worker if the job crashes."""
        try:
            await job()
        except Exception as error:
            if not self._state.closed:  # After the run, a late handler may find the client closed.
                log.exception("A background job crashed")
                self._state.fail(errors.ConfigurationError(f"The worker failed: {error!r}"))

    async def _shut_down(self) -> None:
        """Wait for running handlers, tell the remaining ones to stop, and release their events."""
        state = self._state
        if not state.stopping:
            state.stop()
        with state.changed:
            state.is_claiming = False
            self._release_overdue(state.clock.monotonic())
            running = state.leases.deliveries()
        drain_seconds = self._config.drain_seconds if state.fatal_error is None else 0.0
        if drain_seconds and running:
            log.info("Stopping. Running handlers get %g seconds to finish.", drain_seconds)
        if not await self._wait_until_idle(lambda: state.stopped_at + drain_seconds):
            with state.changed:
                running, self._settler.is_giving_up = state.leases.deliveries(), True
                state.changed.notify_all()
            if running and state.fatal_error is None:
                log.warning(_DRAIN_ENDED, len(running))
            for delivery in running:
                delivery.stop(StopReason.SHUTDOWN)
            deadline = state.clock.monotonic() + STOP_GRACE_SECONDS
            await self._wait_until_idle(lambda: deadline)
        if len(state.leases) or self._fetcher.may_hold_leases:
            client = self._client.with_options(max_retries=SHUTDOWN_RETRY, timeout=5.0)
            try:
                await self._fetcher.recover_attempts(client)
                await client.leases.release_all(consumer=self._consumer)
                log.info("Released all leases consumer=%s", self._consumer)
            except errors.RestanteError as error:
                log.warning("Could not release the leases, so they will expire: %s", error)
        state.close()
        self._stream.abort()

    async def _wait_until_idle(self, get_deadline: Callable[[], float]) -> bool:
        """Wait until no lease is held. Return False at the deadline, which a second stop moves."""
        state = self._state
        with state.changed:
            while len(state.leases):
                remaining = get_deadline() - state.clock.monotonic()
                if remaining <= 0:
                    return False
                await state.wait(remaining)
        return True


class Fetcher:
    """Claims events for one worker, and recovers from server downtime, lost access and `CursorGone`.

    Requests are sent without the client's retries, because `PollSchedule` decides when to retry.
    """

    def __init__(
        self,
        client: AsyncApi,
        state: WorkerState,
        journal: Journal,
        settler: Settler,
        consumer: Consumer,
        config: WorkerConfig,
    ) -> None:
        self._client = client.with_options(max_retries=0)
        self._state, self._journal, self._consumer, self._config = state, journal, consumer, config
        self._settler = settler
        self._position = journal.position()
        self._cursor_error: errors.CursorGone | None = None
        self._cursor_errors_in_a_row = 0
        self._pending_claim_id: str | None = None  # Set until the claim's response arrives.
        self._pending_since = 0.0
        self._long_poll_until = -math.inf
        self._inherited_leases_settled = False
        self._logged_throttle: datetime | None = None
        self._head_fetched_at = state.clock.monotonic()
        self._denied_until: dict[str, float] = {}  # by project
        self._access = AccessLog("claiming")

    @property
    def may_hold_leases(self) -> bool:
        """Whether the server may have leases for this consumer that no handler is working on."""
        state = self._state
        return bool(self._pending_claim_id or state.lapsed_claims or state.late_failures)

    async def fetch(self, limit: int, prefetch: int = 0, *, probe: bool = False) -> Claim | None:
        """Claim events. After a recoverable error, schedule a retry and return None."""
        with self._state.changed:
            self._state.schedule.claim_started()
        try:
            if not self._inherited_leases_settled:
                for name in self._consumer.list_inherited():
                    await self._settle_inherited_leases(name)
                self._consumer.forget_previous()
                self._inherited_leases_settled = True
            await self.recover_attempts(self._client)
            if self._cursor_error is not None:
                gone, hook = self._cursor_error, self._config.recovery
                self._position = await recover_position(self._client, gone, hook, self._journal)
                self._cursor_error = None
            await self._refresh_head()
            return await self._claim(limit, prefetch, probe=probe)
        except errors.CursorGone as error:
            self._on_cursor_gone(error)
        except errors.TRANSIENT_ERRORS as error:
            if not self._state.downtime.record_failure(error):
                log.warning("Claim failed: %s", error)
            self._back_off(error)
        except errors.ACCESS_ERRORS as error:
            self._on_access_denied(error)
        return None

    async def _claim(self, limit: int, prefetch: int, *, probe: bool) -> Claim | None:
        """Claim events, and settle a batch of finished events in the same request."""
        state = self._state
        if self._pending_claim_id is None:
            self._pending_claim_id, self._pending_since = generate_key(), state.clock.monotonic()
        head, position = state.head, self._position
        batch = self._settler.take_batch()
        try:
            claim = await self._client.claim(
                limit=limit,
                prefetch=prefetch,
                probe=probe,
                wait_seconds=LONG_POLL_SECONDS if self._should_wait(batch) else None,
                lease_seconds=self._config.lease_seconds,
                consumer=self._consumer.name,
                claim_id=self._pending_claim_id,
                resumable=True,
                projects=self._get_allowed_projects() or self._config.projects,
                after_cursor=position.cursor if position else None,
                epoch=position.epoch if position else None,
                settlements=await self._settler.prepare(batch),
            )
        except BaseException as error:
            self._settler.on_error(batch, error)
            if not (batch and is_refused_batch(error)):
                raise
            with state.changed:
                state.schedule.wake()
            return None
        state.downtime.record_success()
        self._settler.on_results(batch, claim.results)
        self._pending_claim_id, self._cursor_errors_in_a_row = None, 0
        if claim.spent:
            state.lapsed_claims.add(claim.claim_id)
        if not self._denied_until:
            self._access.granted()
        with state.changed:
            state.has_authenticated = state.has_claimed = True
            state.schedule.claim_succeeded(claim, limit=limit, now=state.clock.monotonic())
        if claim.throttled_until and claim.throttled_until != self._logged_throttle:
            self._logged_throttle = claim.throttled_until
            log.warning("%s", describe_throttle(claim.throttled_until))
        is_empty = not (claim.events or claim.claimable or claim.reason or claim.spent)
        if is_empty and not self._config.until_empty:
            self._long_poll_until = state.clock.monotonic() + LONG_POLL_WINDOW_SECONDS
        if is_empty and head is not None and head != position and self._config.projects is None:
            # Every event up to the head that was known before the claim is settled or leased.
            self._journal.advance(head)
            self._position = head
        return claim

    def _should_wait(self, batch: Sequence[Finished]) -> bool:
        """Return whether the claim that carries `batch` should wait for the next event.

        The server commits the batch at once, but its results arrive after the wait. So the batch
        must acknowledge every held event, and no renewal may become due before the response.
        """
        state = self._state
        with state.changed:
            now = state.clock.monotonic()
            return (
                now < self._long_poll_until
                and not state.outage.is_active
                and 0 < len(batch) == len(state.leases)
                and all(isinstance(item.action, Ack) for item in batch)
                and state.leases.next_deadline() > now + 2 * LONG_POLL_SECONDS
            )

    async def _settle_inherited_leases(self, consumer: str) -> None:
        """Settle the leases of a killed process that had this consumer name.

        An event that is not in the journal counts as a failed attempt, so that an event that
        crashes its worker ends up in quarantine.
        """
        for event in (await self._client.leases.list(consumer=consumer)).events:
            event_id, generation = event.event_id, event.claim_generation
            completed = self._journal.find(event_id)
            try:
                if completed is None:
                    message = "The consumer exited while it held the event."
                    failure = AttemptFailed(
                        "consumer_lost", message, outcome=FailureOutcome.UNKNOWN
                    )
                    await self._client.release(event_id, generation, error=failure)
                else:
                    sent = await actions.ack_or_reject(
                        self._client, event_id, generation, completed.result
                    )
                    if isinstance(sent, Reject):
                        self._journal.forget(event_id)
            except (errors.StaleClaim, errors.NotFound):
                continue
            message = "Settled a lease from an earlier run event_id=%s completed=%s"
            log.info(message, event_id, bool(completed))
        # This tells the server that the killed process will not resume its expired leases.
        await self._client.leases.release_all(consumer=consumer)

    async def recover_attempts(self, client: AsyncApi) -> None:
        """Report the failed runs that had lost their leases, and get the other attempts back."""
        state, now = self._state, self._state.clock.monotonic()
        if self._pending_claim_id and now >= self._pending_since + self._config.lease_seconds:
            state.lapsed_claims.add(self._pending_claim_id)
        resume = partial(client.leases.resume, consumer=self._consumer.name)
        for delivery, failure in list(state.late_failures.items()):
            claim_id, failed = delivery.claim_id, {delivery.event.event_id: failure}
            try:
                await resume(claim_id, running=state.list_running(claim_id), failed=failed)
            except errors.CONTENT_ERRORS as error:  # The attempt stays used.
                log.warning("The server rejected the handler's error: %s", error)
            del state.late_failures[delivery]
        while state.lapsed_claims:
            claim_id = state.lapsed_claims.pop()  # A run that ends meanwhile adds it again.
            try:
                await resume(claim_id, running=state.list_running(claim_id))
            except BaseException:
                state.lapsed_claims.add(claim_id)
                raise

    async def _refresh_head(self) -> None:
        """Fetch the inbox's head now and then while no stream reports it."""
        now = self._state.clock.monotonic()
        if self._state.schedule.is_streaming or now - self._head_fetched_at < HEAD_REFRESH_SECONDS:
            return
        self._head_fetched_at = now
        try:
            stats = await self._client.inbox.stats()
        except errors.InsufficientScope:  # The agent may claim but not read.
            return
        with self._state.changed:
            self._state.head = Position(stats.head, stats.epoch)

    def _on_cursor_gone(self, error: errors.CursorGone) -> None:
        log.warning("%s", describe_cursor_gone(error))
        self._cursor_error, self._position, self._pending_claim_id = error, None, None
        self._cursor_errors_in_a_row += 1
        if self._cursor_errors_in_a_row > 1:
            self._back_off(error)
        else:
            with self._state.changed:
                self._state.schedule.wake()

    def _back_off(self, error: errors.RestanteError) -> None:
        """Schedule a retry, or raise `error` if `give_up_seconds` has passed and no lease is held."""
        state, timeout = self._state, self._config.give_up_seconds
        with state.changed:
            state.schedule.claim_failed(error, now=state.clock.monotonic())
            if timeout is not None and state.schedule.exceeds(timeout) and not len(state.leases):
                log.error(
                    "Giving up because the server is unavailable, and no retry fits into %g seconds",
                    timeout,
                )
                raise error

    def _on_access_denied(self, error: errors.RestanteError) -> None:
        """Wait for access to return. If only one project is denied, continue with the others."""
        state = self._state
        if not state.should_wait_for_access(error):
            raise error
        self._access.denied(error)
        scope = error.required_scope if isinstance(error, errors.InsufficientScope) else None
        parts = (scope or "").split(":")  # agent:<project>:<action>
        allowed, now = self._get_allowed_projects(), state.clock.monotonic()
        with state.changed:
            if len(parts) == 3 and parts[1] in allowed and len(allowed) > 1:
                delay = SCOPE_RETRY_SECONDS * state.random.uniform(0.8, 1.2)
                self._denied_until[parts[1]] = now + delay
                state.schedule.wake()
            else:
                state.schedule.claim_failed(error, now=now)

    def _get_allowed_projects(self) -> list[str]:
        """Return the configured projects, except those that were denied recently."""
        now = self._state.clock.monotonic()
        self._denied_until = {name: end for name, end in self._denied_until.items() if end > now}
        return [name for name in self._config.projects or () if name not in self._denied_until]


def _exit_forked_handler(error: BaseException | None) -> NoReturn:
    """End a child process that leaves the handler, because only the parent may settle the event."""
    code = error.code if isinstance(error, SystemExit) else error
    if code is not None and not isinstance(code, int):
        log.error("A process that the handler forked has failed", exc_info=error)
        code = 1
    os._exit(code or 0)


async def recover_position(
    client: AsyncApi, error: errors.CursorGone, recovery: Recovery | None, journal: Journal
) -> Position:
    """Fetch the state, call the recovery hook, and save and return the position to continue from."""
    snapshot, position = None, Position(error.head, error.epoch)
    if error.state_url is not None:
        try:
            snapshot = await fetch_consistent_state(client, error.state_url)
            position = Position(snapshot.cursor, snapshot.epoch)
        except errors.IntermediaryError:
            raise
        except (errors.NotFound, errors.InsufficientScope, errors.UnexpectedResponse):
            log.info("The state at %s is not available", error.state_url)
    if recovery is not None:
        recovery(error, snapshot)
    journal.reset(position)
    return position
