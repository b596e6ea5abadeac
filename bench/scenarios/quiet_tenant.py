"""Time the requests of the noisy_neighbor scenario's quiet tenant, on open and on new connections."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from http.client import HTTPException
from typing import Any

from bench.harness.clients import HTTPClient, generate_payloads
from bench.harness.scenario import Result, percentile

CLIENTS = 8
"""Half of them keep their connections open, and the others connect again for every request."""
CYCLE_SECONDS = 0.4
"""Each client publishes, claims and acknowledges one event in this time."""
MAX_SECONDS = 120.0
"""A measurement ends after this time, even if it has too few requests."""


@dataclass
class Timings:
    """The milliseconds of all requests on one kind of connection, and the errors of the failed ones."""

    reconnects: bool
    latencies: list[float] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    def run_cycle(self, client: HTTPClient, body: bytes) -> None:
        """Publish, claim and acknowledge one event. A failed request ends the cycle."""

        def timed(request: Callable[..., Any], argument: Any) -> Any:
            if self.reconnects:
                client.close()
            start = time.perf_counter()
            try:
                return request(argument)
            finally:
                self.latencies.append(round(1_000 * (time.perf_counter() - start), 2))

        try:
            timed(client.publish, [body])
            timed(client.ack, timed(client.claim_exactly, 1))
        except (RuntimeError, OSError, HTTPException) as error:
            self.errors.append(repr(error))
            client.close()

    def summarize(self) -> Result:
        return {
            "requests": len(self.latencies),
            "errors": len(self.errors),
            "first_error": self.errors[0] if self.errors else "",
            "p50_ms": percentile(self.latencies, 50),
            "p95_ms": percentile(self.latencies, 95),
            "max_ms": max(self.latencies),
        }


def probe(clients: Sequence[HTTPClient], *, seconds: float, requests: int) -> Result:
    """Run all clients at once for `seconds`, and until each kind of connection has had `requests`."""
    kept, new = Timings(reconnects=False), Timings(reconnects=True)
    start = time.monotonic()

    def is_done() -> bool:
        has_enough = min(len(kept.latencies), len(new.latencies)) >= requests
        return time.monotonic() - start >= (seconds if has_enough else MAX_SECONDS)

    def run_client(index: int) -> None:
        timings, payloads = new if index % 2 else kept, generate_payloads(index)
        time.sleep(CYCLE_SECONDS * index / len(clients))
        while not is_done():
            next_at = time.monotonic() + CYCLE_SECONDS
            timings.run_cycle(clients[index], next(payloads))
            time.sleep(max(0, next_at - time.monotonic()))

    with ThreadPoolExecutor(len(clients)) as pool:
        list(pool.map(run_client, range(len(clients))))
    return {
        "seconds": round(time.monotonic() - start, 1),
        "open": kept.summarize(),
        "new": new.summarize(),
    }
