"""The relay, which delivers callbacks and periodically challenges active callbacks again.

Any number of relays can share the work, because they coordinate through the callback rows. The code
that creates a relay can supply a tracing hook for deliveries.
"""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from typing import Any, Protocol, TypeVar

from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.accounts.throttle import refund_claim
from restante.audit.entries import SERVER
from restante.auth.server_keys import ServerKeys
from restante.callbacks.challenge import ChallengeFailure, new_challenge
from restante.callbacks.delivery import scheduler
from restante.callbacks.delivery.bad_events import is_backlog_failing
from restante.callbacks.delivery.messages import (
    EMPTY_BATCH,
    POSITIONS_PER_LEASE,
    Delivery,
    DeliveryBatch,
    DeliveryResult,
    LeaseEnded,
    count_in_flight,
    prepare_batch,
)
from restante.callbacks.delivery.open_requests import can_send_more, renew_leases
from restante.callbacks.delivery.outcomes import OutcomeReader
from restante.callbacks.delivery.sending import send_signed
from restante.callbacks.delivery.window import DeliveryWindow, FinishedRequest
from restante.callbacks.headers import hide_values
from restante.callbacks.monitoring.attempts import (
    end_lease,
    record_attempt,
    record_shutdown,
    release_event,
)
from restante.callbacks.registration.approval import CHALLENGE_RETRY_DELAY, record_challenge
from restante.callbacks.registration.challenger import Challenger
from restante.callbacks.registration.manage import restart_challenge
from restante.callbacks.secrets import CallbackSecrets
from restante.egress.client import Egress
from restante.errors import CallbackConflict, NotFound, OutcomeUnknown, Overloaded, RateLimited
from restante.models.callbacks import Callback, DeliveryOutcome
from restante.semaphore import FairSemaphore, Owner
from restante.storage.clock import database_now
from restante.storage.tenant_status import not_suspended
from restante.storage.transaction import Database


class DeliverySpan(Protocol):
    """The trace span of a delivery. `traceparent` is the W3C Trace Context header to send, if any."""

    traceparent: str | None

    def record_result(self, result: DeliveryResult) -> None:
        """Record the result. This is not called if the request was not sent."""


Tracing = Callable[[scheduler.CallbackLease, Delivery], AbstractContextManager[DeliverySpan]]


class NullSpan:
    """A span that records nothing and passes on the event's `traceparent`."""

    def __init__(self, traceparent: str | None) -> None:
        self.traceparent = traceparent

    def record_result(self, result: DeliveryResult) -> None:
        """Ignore the result."""


@contextmanager
def untraced(lease: scheduler.CallbackLease, delivery: Delivery) -> Iterator[DeliverySpan]:
    """Yield a span that records nothing. This is the default tracing hook."""
    yield NullSpan(delivery.traceparent)


log = logging.getLogger("restante.callbacks")

MAX_DELIVERIES_PER_LEASE = 50
MAX_CLAIMING_SECONDS = 10.0
"""After this time a lease gives up its slot, because other callbacks may need it."""
MAX_OPEN_REQUESTS = 512
"""With this many open requests, the relay gives each callback only one. That bounds its sockets."""
RENEWALS_PER_LEASE = 4
SHUTDOWN_SECONDS = 2.0
"""How long a relay that stops waits for open requests, before it releases their events."""
DATABASE_RETRY_SECONDS = 15.0
"""How long to retry a busy database before and after a delivery. A lease is four times as long."""
MAX_TRANSACTIONS = 4
"""The limit on concurrent transactions, which leaves database connections for other work."""
LIVENESS_CHALLENGES = (2, 3, 4)
"""Several challenges rule out a flaky route. Their number varies, because a load balancer that takes
turns could otherwise send every attempt of an event to the same dead backend."""
T = TypeVar("T")


StartTasks = Callable[[Sequence[Callable[[], Any]]], Sequence[Future[Any]]]
"""A function that starts tasks, such as the requests of a batch, and returns their futures."""


def run_task(task: Callable[[], T], future: Future[T]) -> Future[T]:
    """Run a task, store its result or its exception in `future`, and return the future."""
    try:
        future.set_result(task())
    except Exception as error:  # noqa: BLE001 - The future's reader raises it.
        future.set_exception(error)
    return future


def run_in_order(tasks: Sequence[Callable[[], T]]) -> list[Future[T]]:
    """Run tasks one after another in this thread. This is the default for `Relay.start_tasks`."""
    return [run_task(task, Future()) for task in tasks]


@dataclass(eq=False, repr=False)
class Relay:
    """The sender of callbacks. Create one per process, and call it with no transaction open."""

    database: Database
    egress: Egress
    secrets: CallbackSecrets
    keys: ServerKeys
    _: KW_ONLY
    start_tasks: StartTasks = run_in_order
    tracing: Tracing = untraced
    clock: Callable[[], float] = time.monotonic
    sleep: Callable[[float], None] = time.sleep

    def __post_init__(self) -> None:
        self._transaction_slots = FairSemaphore(MAX_TRANSACTIONS)
        self._challenger = Challenger(self.database, self.egress, self.secrets)
        self._open_requests: set[Future[FinishedRequest]] = set()
        self._is_crowded = False
        self._stopped_at: Future[float] = Future()

    def acquire_leases(self, capacity: scheduler.Capacity) -> scheduler.AcquiredLeases:
        """Lease as many due callbacks as `capacity` allows."""
        acquired = self._run(lambda s: scheduler.lease_callbacks(s, capacity))
        self._is_crowded = acquired.is_crowded
        return acquired

    def run_lease(
        self, lease: scheduler.CallbackLease, on_due: Callable[[], None] = lambda: None
    ) -> int:
        """Send a leased callback's deliveries, and return how many were sent.

        Stops when nothing is left, a delivery fails, or the lease must give up its slot. In the last
        case the callback is due again at once, and `on_due` is called.
        """
        window = DeliveryWindow(lease.concurrency, lease.callback.max_in_flight, self.clock)
        try:
            is_idle = self._send_backlog(lease, window)
        except LeaseEnded:
            log.info(
                "The relay stopped delivering because it no longer holds the callback's lease.",
                extra={"tag": "callback_turn_over", "callback": lease.callback.public_id},
            )
            return window.sent
        finally:
            self._finish_requests(lease, window)
        if window.error is not None:
            raise window.error
        if window.has_lease:
            self._end_lease(lease, window.size, idle=is_idle)
            if not is_idle:
                on_due()
        return window.sent

    def stop(self) -> None:
        """Make every `run_lease` return soon. Another relay repeats the requests that stay open."""
        if not self._stopped_at.done():
            self._stopped_at.set_result(self.clock())

    def abandon_lease(self, lease: scheduler.CallbackLease) -> None:
        """End a lease after an error, so that the callback is due in one second and not at its expiry."""
        self._end_lease(lease, 1, idle=True)

    def post(self, lease: scheduler.CallbackLease, delivery: Delivery) -> DeliveryResult:
        """Send one delivery. The egress policy checks the URL every time. Raises LeaseEnded."""
        reader = None
        if delivery.event_id is not None:
            hide = partial(hide_values, headers=delivery.gateway_headers)
            reader = OutcomeReader(
                delivery.event_id, delivery.generation, delivery.max_result_bytes, hide
            )
        with self.tracing(lease, delivery) as span:
            result = send_signed(
                self.egress,
                lease.callback,
                delivery,
                reader=reader,
                traceparent=span.traceparent,
                before_send=partial(self._check_lease, lease),
                clock=self.clock,
            )
            span.record_result(result)
        return result

    def challenge_due(self, *, limit: int) -> int:
        """Challenge up to `limit` active callbacks that are due, and return how many were challenged.

        If any of them raises an error, the first error is raised after all have been tried.
        """
        due = self._run(lambda s: _take_due_challenges(s, limit))
        count = 0
        first_error: Exception | None = None
        for tenant_id, callback_id in due:
            try:
                count += self._challenge(tenant_id, callback_id)
            except Exception as error:  # noqa: BLE001 - Raised after the other callbacks are done.
                first_error = first_error or error
        if first_error is not None:
            raise first_error
        return count

    def _challenge(self, tenant_id: bytes, callback_id: bytes) -> bool:
        """Challenge one callback, and return whether a challenge was sent."""
        try:
            challenge = self.database.run(
                lambda s: restart_challenge(s, tenant_id, callback_id, self.secrets, agent_id=None)
            )
        except (RateLimited, NotFound, CallbackConflict):
            return False  # The challenge is due again in 15 minutes.
        result = self._challenger.post(tenant_id, challenge)
        with suppress(NotFound, CallbackConflict):
            self.database.run(
                lambda s: record_challenge(s, tenant_id, challenge, result, audit=SERVER)
            )
        return True

    def _send_backlog(self, lease: scheduler.CallbackLease, window: DeliveryWindow) -> bool:
        """Start requests until the lease must end. Return whether nothing is left to send."""
        is_last = False
        while self._may_continue(window):
            batch = self._prepare(lease, window)
            if batch.deliveries:
                window.send(batch.deliveries, partial(self._start_requests, lease))
                is_last = batch.is_last
            elif window.running:
                window.wait()
            else:
                return True
            if is_last and not window.running:
                return True
            self._renew_if_due(lease, window)
        return False

    def _may_continue(self, window: DeliveryWindow) -> bool:
        if not window.has_lease or window.error or self._stopped_at.done():
            return False
        if window.running and not self._is_crowded:  # A slow request keeps the slot anyway.
            return window.sent + window.size < POSITIONS_PER_LEASE
        seconds = self.clock() - window.opened_at
        return window.sent < MAX_DELIVERIES_PER_LEASE and seconds < MAX_CLAIMING_SECONDS

    def _prepare(self, lease: scheduler.CallbackLease, window: DeliveryWindow) -> DeliveryBatch:
        """Claim as many events as the endpoint and the relay have room for."""
        spare = MAX_OPEN_REQUESTS - len(self._open_requests)
        if window.running and (spare <= 0 or not self._make_room(lease, window)):
            return EMPTY_BATCH
        limit = min(window.room, max(spare, 1))
        prepare = partial(prepare_batch, limit=limit, sent=window.sent, running=window.running)
        return self._run_with_retry(lease, lambda s: prepare(s, lease, self.keys, self.secrets))

    def _make_room(self, lease: scheduler.CallbackLease, window: DeliveryWindow) -> bool:
        """Return whether another event can be sent beside the slow requests."""
        if window.is_endpoint_busy or len(window.running) >= lease.callback.max_in_flight:
            return False
        if not self._run_with_retry(lease, lambda s: can_send_more(s, lease, window.running)):
            return False
        if not window.room:
            (answer,) = self.start_tasks([partial(self._answers, lease, window.running[-1])])
            wait([answer, self._stopped_at], return_when=FIRST_COMPLETED)
            window.record_challenge(is_answered=answer.done() and answer.result())
        return window.room > 0

    def _start_requests(
        self, lease: scheduler.CallbackLease, batch: Sequence[Delivery]
    ) -> Sequence[Future[FinishedRequest]]:
        futures = self.start_tasks([partial(self._deliver, lease, item) for item in batch])
        for future in futures:
            self._open_requests.add(future)
            future.add_done_callback(self._open_requests.discard)
        return futures

    def _finish_requests(self, lease: scheduler.CallbackLease, window: DeliveryWindow) -> None:
        """Wait for the open requests. If the relay stops first, release their events."""
        while window.running:
            if (
                self._stopped_at.done()
                and self.clock() >= self._stopped_at.result() + SHUTDOWN_SECONDS
            ):
                break
            window.wait()
            self._renew_if_due(lease, window)
        for delivery in window.running:
            self._run_with_retry(lease, partial(record_shutdown, lease=lease, delivery=delivery))

    def _renew_if_due(self, lease: scheduler.CallbackLease, window: DeliveryWindow) -> None:
        now, interval = self.clock(), scheduler.LEASE_DURATION / RENEWALS_PER_LEASE
        if window.running and now - window.renewed_at >= interval.total_seconds():
            with suppress(Overloaded, OutcomeUnknown):  # The next call tries again.
                self._run(lambda s: renew_leases(s, lease, window.running), lease.tenant_id)
                window.renewed_at = now

    def _check_lease(self, lease: scheduler.CallbackLease) -> None:
        """Raise LeaseEnded if the lease has ended. Runs after connecting, before any byte is sent."""
        if not self._run_with_retry(lease, lambda s: scheduler.is_current(s, lease)):
            raise LeaseEnded

    def _deliver(self, lease: scheduler.CallbackLease, delivery: Delivery) -> FinishedRequest:
        try:
            result = self._post_and_classify(lease, delivery)
        except Exception as error:
            self._run_with_retry(lease, lambda s: release_event(s, delivery))
            if not isinstance(error, LeaseEnded):
                raise  # The relay still holds the lease, and the caller must abandon it.
            return FinishedRequest(continues=False, seconds=0.0)
        continues = self._run_with_retry(
            lease, lambda s: record_attempt(s, lease, delivery, result)
        )
        if delivery.event_id is not None and result.is_unavailable:
            self._run_with_retry(lease, lambda s: refund_claim(s, delivery.agent.id))
        return FinishedRequest(continues, result.seconds)

    def _post_and_classify(
        self, lease: scheduler.CallbackLease, delivery: Delivery
    ) -> DeliveryResult:
        """Send a delivery. The outcome is `REFUSED` if a failure is shown to be the event's own.

        The endpoint is challenged after the failure, because a challenge before the request could
        use up a rate limit. That cannot work for an event that crashes or blocks the endpoint.
        """
        evidence = delivery.evidence
        can_use_attempt = evidence.is_suspect or evidence.is_only_event
        was_up = can_use_attempt and evidence.stops_endpoint and self._is_up(lease, delivery)
        result = self.post(lease, delivery)
        if not self._may_be_at_fault(lease, delivery, result):
            return result
        has_stopped_again = evidence.stops_endpoint and result.is_unanswered
        is_up = was_up if has_stopped_again else self._is_up(lease, delivery)
        if is_up:
            return replace(result, outcome=DeliveryOutcome.REFUSED)
        return replace(result, stopped_endpoint=result.is_unanswered)

    def _may_be_at_fault(
        self, lease: scheduler.CallbackLease, delivery: Delivery, result: DeliveryResult
    ) -> bool:
        """Return whether a failure counts against its event, provided that the endpoint is up."""
        if delivery.event_id is None or not result.is_ambiguous:
            return False
        if delivery.evidence.is_suspect:
            return True
        if not (delivery.evidence.is_only_event and result.is_timeout):
            return False
        if self._run_with_retry(lease, lambda s: count_in_flight(s, lease)) > 1:
            return False  # Later events have joined it, and may hang too.
        check = partial(is_backlog_failing, hook=lease.callback, event_id=delivery.event_id)
        return not self._run_with_retry(lease, check)

    def _is_up(self, lease: scheduler.CallbackLease, delivery: Delivery) -> bool:
        """Return whether the endpoint answers several challenges in a row. Nothing is recorded."""
        for _ in range(random.choice(LIVENESS_CHALLENGES)):  # noqa: S311 - The number is no secret.
            if not self._run_with_retry(lease, lambda s: scheduler.is_current(s, lease)):
                return False
            if not self._answers(lease, delivery):
                return False
        return True

    def _answers(self, lease: scheduler.CallbackLease, delivery: Delivery) -> bool:
        """Return whether the endpoint responds to one challenge, sent with a delivery's settings."""
        hook = lease.callback
        challenge = new_challenge(
            hook.id,
            url=hook.url,
            secrets=delivery.signer.secrets,
            now=self._run_with_retry(lease, database_now),
            headers=delivery.gateway_headers,
        )
        result = self._challenger.post(hook.tenant_id, challenge)
        return result.reason is not ChallengeFailure.UNREACHABLE and not result.is_down

    def _end_lease(self, lease: scheduler.CallbackLease, concurrency: int, *, idle: bool) -> None:
        self._run_with_retry(
            lease, lambda s: end_lease(s, lease, concurrency=concurrency, idle=idle)
        )

    def _run_with_retry(self, lease: scheduler.CallbackLease, work: Callable[[Session], T]) -> T:
        """Run a transaction, retrying a busy database, because an unrecorded delivery is sent again."""
        started = self.clock()
        while True:
            try:
                return self._run(work, lease.tenant_id)
            except Overloaded:
                if self.clock() - started >= DATABASE_RETRY_SECONDS:
                    raise
                self.sleep(random.uniform(0.1, 1.0))  # noqa: S311 - Jitter needs no secure randomness.

    def _run(self, work: Callable[[Session], T], tenant_id: bytes = b"") -> T:
        owner, message = Owner(tenant_id, None), "All of the relay's transactions are in use."
        with self._transaction_slots.hold(owner, timeout=DATABASE_RETRY_SECONDS, message=message):
            return self.database.run(work, delivery=True)


def _take_due_challenges(session: Session, limit: int) -> list[tuple[bytes, bytes]]:
    """Return the tenant and callback ids of due challenges, and postpone them for other relays."""
    now = database_now(session)
    rows = session.execute(
        select(Callback.tenant_id, Callback.callback_id)
        .where(Callback.challenge_due_at <= now, not_suspended(Callback))
        .order_by(Callback.challenge_due_at)
        .limit(limit)
        .with_for_update(skip_locked=True)
    ).all()
    if rows:
        is_taken = Callback.callback_id.in_([row.callback_id for row in rows])
        postpone = update(Callback).values(challenge_due_at=now + CHALLENGE_RETRY_DELAY)
        session.execute(postpone.where(is_taken))
    return [(row.tenant_id, row.callback_id) for row in rows]
