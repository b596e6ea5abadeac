"""Deliver webhooks in the background.

Each leased callback gets its own thread, and so does each delivery in a batch, so a slow receiver
does not delay others. `Capacity` limits how many callbacks are leased at once, and for which
tenants.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from typing import TYPE_CHECKING

from restante.auth.server_keys import ServerKeys
from restante.callbacks import scheduler
from restante.callbacks.delivery import Delivery
from restante.callbacks.relay import LeaseProgress, Relay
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
    return Relay(database, egress, secrets, keys, map_parallel=deliver_in_parallel, tracing=tracing)


def deliver_in_parallel(
    work: Callable[[Delivery], LeaseProgress], deliveries: Sequence[Delivery]
) -> list[LeaseProgress]:
    """Run `work` for each delivery in its own thread, and return the results in order."""
    if len(deliveries) == 1:
        return [work(deliveries[0])]
    with ThreadPoolExecutor(len(deliveries), thread_name_prefix="restante-delivery") as threads:
        return list(threads.map(work, deliveries))


class WebhookJob(Job):
    """A job that leases as many due callbacks as it has free threads, and delivers their events.

    If the job was not started as a loop, `run_once` waits for the deliveries to finish.
    """

    def __init__(self, relay: Relay) -> None:
        super().__init__(relay.database, "callbacks", 1.0, due=DueQuery(Callback.due_at))
        self._relay = relay
        self._threads = ThreadPoolExecutor(
            scheduler.MAX_LEASES, thread_name_prefix="restante-webhook"
        )
        self._running: dict[Future[int], scheduler.CallbackLease] = {}

    def finish(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)

    def run_once(self) -> JobResult:
        self._running = {
            future: lease for future, lease in self._running.items() if not future.done()
        }
        capacity = scheduler.Capacity.from_running(self._running.values())
        if capacity.free <= 0:
            return {"turns": 0}
        leased = self._relay.acquire_leases(capacity)
        started = {self._threads.submit(self._deliver, lease): lease for lease in leased.leases}
        self._running |= started
        if not self.is_looping:
            wait(started)
            return {"turns": len(started), "sent": sum(future.result() for future in started)}
        return {"turns": len(started), "more": int(leased.has_more)}

    def _deliver(self, lease: scheduler.CallbackLease) -> int:
        try:
            return self._relay.run_lease(lease)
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
