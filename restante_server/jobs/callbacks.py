"""Run the dispatcher of callbacks in the background.

Each leased callback gets its own thread, and so does each of its requests, so a slow receiver
does not delay others.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from threading import Thread
from typing import TYPE_CHECKING

from restante.auth.server_keys import ServerKeys
from restante.callbacks.delivery.dispatcher import Dispatcher
from restante.callbacks.delivery.sender import Sender
from restante.callbacks.registration.challenger import Challenger
from restante.callbacks.registration.rechallenge import challenge_due
from restante.callbacks.secrets import CallbackSecrets
from restante.egress.client import Egress
from restante.models.auth import KeyPurpose
from restante.notifications.hub import Hub
from restante.storage.transaction import Database
from restante_server.config import Settings
from restante_server.jobs.base import Job, JobResult
from restante_server.tracing import make_delivery_tracing

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider


CHALLENGES_PER_PASS = 5
STOP_SECONDS = 8.0
"""The longest wait at shutdown for the loops to release their events."""


def make_dispatcher(
    database: Database,
    settings: Settings,
    egress: Egress,
    hub: Hub,
    tracer_provider: TracerProvider | None = None,
) -> Dispatcher:
    """Create this process's dispatcher. With `tracer_provider`, each delivery gets a span."""
    keys = ServerKeys(settings.secret_keys, KeyPurpose.WEBHOOK)
    secrets = CallbackSecrets(settings.secret_keys)
    sender = Sender(database, egress, secrets, keys, make_delivery_tracing(tracer_provider))
    return Dispatcher(sender, hub, start_thread)


def start_thread(task: Callable[[], None]) -> None:
    """Start a task in a daemon thread. A thread pool would make the process wait at its exit."""
    Thread(target=task, name="restante-callback", daemon=True).start()


class CallbackJob(Job):
    """A job that dispatches after each notification, and polls once a second.

    If the job was not started as a loop, `run_once` waits for the deliveries to finish.
    """

    def __init__(self, dispatcher: Dispatcher) -> None:
        super().__init__(dispatcher.sender.database, "callbacks", 1.0)
        self.dispatcher = dispatcher
        self._poll_at = -math.inf
        dispatcher.on_work = self.wake

    def request_stop(self) -> None:
        super().request_stop()
        for loop in self.dispatcher.loops:
            loop.stop()

    def finish(self) -> None:
        self.request_stop()  # The last pass may have started more loops.
        self._wait_for_loops(STOP_SECONDS)
        self.dispatcher.sender.egress.pool.close_all()

    def run_once(self) -> JobResult:
        self.dispatcher.limits_turns = not self.is_looping
        if time.monotonic() >= self._poll_at or not self.is_looping:
            self._poll_at = time.monotonic() + super().next_pause()
            self.dispatcher.poll()
        loops = self.dispatcher.dispatch()
        if not self.is_looping:
            self._wait_for_loops(math.inf)
        return {"turns": len(loops), "sent": sum(loop.sent for loop in loops)}

    def next_pause(self) -> float:
        return max(0.001, self._poll_at - time.monotonic())

    def _wait_for_loops(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while self.dispatcher.loops and time.monotonic() < deadline:
            time.sleep(0.02)


def send_challenges(_job: Job, challenger: Challenger) -> JobResult:
    """Verify again that the receivers of active callbacks still hold their secrets."""
    sent = challenge_due(challenger, limit=CHALLENGES_PER_PASS)
    return {"sent": sent, "more": int(sent == CHALLENGES_PER_PASS)}
