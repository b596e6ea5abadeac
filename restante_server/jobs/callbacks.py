"""Deliver webhooks in the background.

Each leased callback gets its own thread, and so does each of its requests, so a slow receiver
does not delay others. `Capacity` limits how many callbacks are leased at once, and for which
tenants.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from threading import Thread
from typing import TYPE_CHECKING, TypeVar

from restante.auth.server_keys import ServerKeys
from restante.callbacks.delivery import scheduler
from restante.callbacks.delivery.relay import Relay, run_task
from restante.callbacks.secrets import CallbackSecrets
from restante.egress.client import Egress
from restante.models.auth import KeyPurpose
from restante.models.callbacks import Callback
from restante.storage.due import DueQuery
from restante.storage.transaction import Database
from restante_server.config import Settings
from restante_server.jobs.base import TRANSIENT_ERRORS, Job, JobResult, log_failure
from restante_server.tracing import make_delivery_tracing

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider


CHALLENGES_PER_PASS = 5
STOP_SECONDS = 8.0
"""The longest wait at shutdown for the leases to release their events."""
T = TypeVar("T")


def make_relay(
    database: Database,
    settings: Settings,
    egress: Egress,
    tracer_provider: TracerProvider | None = None,
) -> Relay:
    """Create this process's webhook relay. With `tracer_provider`, each delivery gets a span."""
    keys = ServerKeys(settings.secret_keys, KeyPurpose.WEBHOOK)
    secrets = CallbackSecrets(settings.secret_keys)
    tracing = make_delivery_tracing(tracer_provider)
    return Relay(database, egress, secrets, keys, start_tasks=start_threads, tracing=tracing)


def start_threads(tasks: Sequence[Callable[[], T]]) -> list[Future[T]]:
    """Start each task in a daemon thread. A thread pool would make the process wait at its exit."""
    futures: list[Future[T]] = [Future() for _ in tasks]
    for task, future in zip(tasks, futures, strict=True):
        Thread(target=run_task, args=(task, future), name="restante-webhook", daemon=True).start()
    return futures


class WebhookJob(Job):
    """A job that leases as many due callbacks as it has free slots, and delivers their events.

    If the job was not started as a loop, `run_once` waits for the deliveries to finish.
    """

    def __init__(self, relay: Relay) -> None:
        super().__init__(relay.database, "callbacks", 1.0, due=DueQuery(Callback.due_at))
        self._relay = relay
        self._running: dict[Future[int], scheduler.CallbackLease] = {}

    def request_stop(self) -> None:
        super().request_stop()
        self._relay.stop()

    def finish(self) -> None:
        wait(self._running, STOP_SECONDS)

    def run_once(self) -> JobResult:
        self._running = {
            future: lease for future, lease in self._running.items() if not future.done()
        }
        capacity = scheduler.Capacity.from_running(self._running.values())
        leased = self._relay.acquire_leases(capacity)
        futures = start_threads([partial(self._deliver, lease) for lease in leased.leases])
        started = dict(zip(futures, leased.leases, strict=True))
        self._running |= started
        if not self.is_looping:
            wait(started)
            return {"turns": len(started), "sent": sum(future.result() for future in started)}
        return {"turns": len(started), "more": int(leased.has_more)}

    def _deliver(self, lease: scheduler.CallbackLease) -> int:
        try:
            return self._relay.run_lease(lease, on_due=self.wake)
        except Exception as error:  # noqa: BLE001 - Nothing else would report it.
            message = "Could not deliver a webhook."
            log_failure(message, "callback_send_failed", error, callback=lease.callback.public_id)
            # If this fails, the callback is due again when its lease expires.
            with suppress(*TRANSIENT_ERRORS):
                self._relay.abandon_lease(lease)
            return 0


def send_challenges(_job: Job, relay: Relay) -> JobResult:
    """Verify again that the receivers of active callbacks still hold their secrets."""
    sent = relay.challenge_due(limit=CHALLENGES_PER_PASS)
    return {"sent": sent, "more": int(sent == CHALLENGES_PER_PASS)}
