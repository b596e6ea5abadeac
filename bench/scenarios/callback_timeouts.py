"""Measure whether a callback stays busy when its handlers are slow and some of them time out."""

from __future__ import annotations

import signal
import time
from contextlib import closing
from itertools import islice
from typing import Any

from bench import report
from bench.harness.clients import HTTPClient, generate_payloads
from bench.harness.scenario import Context, Outcome, Target
from bench.harness.servers import RestanteServer
from bench.harness.workers import HandlerLog, start_process, wait_until
from bench.peers.restante_callback import CallbackPeer, create_receiver
from tests.support.tls_endpoint import TLSEndpoint

PLACES, MIN_BUSY_PLACES = 10, 8
TIMEOUT_SECONDS, HANDLER_SECONDS = 10, 6
EVENTS_PER_TIMEOUT = 20
BACKLOG = 600
"""More events than the places can handle in five minutes."""


def run(context: Context) -> Outcome:
    results, targets, endpoint = [], [], TLSEndpoint(context.folder)
    minutes = context.size(5, short=1)
    for backend in context.backends:
        with closing(RestanteServer(backend, context.folder, settings=endpoint.settings)) as app:
            busy = _measure_busy_places(CallbackPeer(app, endpoint), minutes)
        print(f"{backend.kind}: busy places in each minute: {busy}")
        results.append(
            {"kind": backend.kind, "busy_places": busy, "timeouts_utilization": busy[-1] / PLACES}
        )
        name = f"callback_timeouts on {backend.kind}: busy places in minute {minutes}"
        targets.append(Target(name, busy[-1], MIN_BUSY_PLACES, at_least=True))
    print(report.format_callbacks(results))
    return Outcome(results, targets)


def _measure_busy_places(peer: CallbackPeer, minutes: int) -> list[float]:
    """Return the mean number of running handlers in each minute.

    Raises:
        RuntimeError: No request timed out, so the result would prove nothing.
    """
    (agent,) = peer.app.create_agents(1)
    timeouts, successes = HandlerLog(BACKLOG), HandlerLog(BACKLOG)

    def handle(payload: dict[str, Any]) -> None:
        number = payload["id"]
        if number % EVENTS_PER_TIMEOUT == 0 and not timeouts.called_at[number]:
            timeouts.record(payload)
            time.sleep(2 * TIMEOUT_SECONDS)
        else:
            successes.record(payload)
            time.sleep(HANDLER_SECONDS)

    def serve() -> None:
        peer.endpoint.start_server("127.0.0.1", peer.endpoint.port, create_receiver(handle).respond)
        peer.approve(peer.register(agent, max_in_flight=PLACES, timeout_seconds=TIMEOUT_SECONDS))
        signal.pause()

    with closing(HTTPClient(peer.app.port, agent)) as client:
        client.publish(list(islice(generate_payloads(0), BACKLOG)))
    with start_process(serve, peer.app.folder / "endpoint.log"):
        wait_until(successes.has_any, "the callback to start")
        start = time.monotonic()
        time.sleep(60 * minutes)
    successes.check_at_most_once()
    if not successes.has_first(1):
        raise RuntimeError("The first event did not time out and run again.")
    runs = [(at, at + HANDLER_SECONDS) for at in successes.called_at if at]
    runs += [(at, at + TIMEOUT_SECONDS) for at in timeouts.called_at if at]
    return [_count_busy(runs, start + 60 * minute) for minute in range(minutes)]


def _count_busy(runs: list[tuple[float, float]], since: float) -> float:
    """Return the mean number of runs in the minute after `since`. A run is its start and its end."""
    seconds = sum(max(0, min(end, since + 60) - max(start, since)) for start, end in runs)
    return round(seconds / 60, 1)
