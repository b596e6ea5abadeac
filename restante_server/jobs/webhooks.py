"""Deliver webhooks in the background.

Each leased callback gets its own thread, and so does each delivery in a batch, so a slow receiver
does not delay others. `Capacity` limits how many callbacks are leased at once, and for which
tenants.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from typing import TYPE_CHECKING

from restante.auth.server_keys import KeyPurpose, ServerKeys
from restante.egress.client import Egress
from restante.errors import DatabaseRewound
from restante.storage.tables.webhooks import callback
from restante.storage.transaction import Database
from restante.webhooks.delivery import Delivery
from restante.webhooks.relay import LeaseProgress, Relay
from restante.webhooks.scheduler import (
    IDLE_DELAY,
    LEASE_DURATION,
    MAX_LEASES,
    CallbackLease,
    Capacity,
)
from restante.webhooks.secrets import CallbackSecrets
from restante_server.config import Settings
from restante_server.jobs.base import TRANSIENT_ERRORS, Job, JobResult, Recheck, log_failure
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
    return Relay(
        database,
        egress,
        secrets,
        keys,
        map_parallel=deliver_in_parallel,
        tracing=make_delivery_tracing(tracer_provider),
    )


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
        due_columns = (callback.c.due_at, callback.c.challenge_due_at)
        super().__init__(relay.database, "webhooks", 0.5, due_columns=due_columns)
        self.recheck = Recheck(callback.c.due_at, IDLE_DELAY, delay=LEASE_DURATION)
        self._relay = relay
        # The extra thread sends the challenges.
        self._threads = ThreadPoolExecutor(MAX_LEASES + 1, thread_name_prefix="restante-webhook")
        self._running: dict[Future[int], CallbackLease] = {}
        self._challenge_lock = threading.Lock()

    def finish(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)

    def run_once(self) -> JobResult:
        self._running = {
            future: lease for future, lease in self._running.items() if not future.done()
        }
        challenges = self._threads.submit(self._send_challenges)
        capacity = Capacity.from_running(self._running.values())
        if capacity.free <= 0:
            return {"turns": 0}
        leased = self._relay.acquire_leases(capacity)
        if leased.has_claimable:
            self.mark_active()  # A reminder becomes due without a change.
        started = {self._threads.submit(self._deliver, lease): lease for lease in leased.leases}
        self._running |= started
        if not self.is_looping:
            wait([*started, challenges])
            return {"turns": len(started), "sent": sum(future.result() for future in started)}
        return {"turns": len(started), "more": int(leased.has_more)}

    def _deliver(self, lease: CallbackLease) -> int:
        try:
            return self._relay.run_lease(lease)
        except Exception as error:  # noqa: BLE001 - Nothing else would report it.
            message = "Could not deliver a webhook."
            log_failure(message, "callback_turn_failed", error, callback=lease.callback.public_id)
            # If this fails, the callback is due again when its lease expires.
            with suppress(*TRANSIENT_ERRORS):
                self._relay.abandon_lease(lease)
            return 0
        finally:
            self.has_changed_data = True

    def _send_challenges(self) -> int:
        if not self._challenge_lock.acquire(blocking=False):
            return 0  # The previous pass is still sending challenges.
        try:
            return self._relay.challenge_due(limit=CHALLENGES_PER_PASS)
        except DatabaseRewound:  # It has been logged once.
            return 0
        except Exception as error:  # noqa: BLE001 - Nothing else would report it.
            message = "Could not send the pending webhook verification requests."
            log_failure(message, "callback_challenges_failed", error)
            return 0
        finally:
            self._challenge_lock.release()
