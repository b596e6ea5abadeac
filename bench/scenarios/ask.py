"""Compare asking a connected worker with a publish, a claim and an ack in sequence."""

from __future__ import annotations

import multiprocessing
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

from bench.harness.clients import Agent, HTTPClient, generate_payloads
from bench.harness.scenario import Context, Outcome, Result, Target, percentile
from bench.harness.servers import RestanteServer
from testkit.processes import die_with_parent
from testkit.servers import Server

MAX_RATIO = 1.5
CONNECTIONS = 10
"""A connection stays with one web worker, so the trials are spread over this many sets of them."""
WARMUP_TRIALS = 3
PAUSE_SECONDS = 0.02
"""The pause before each trial, in which the worker and the server become idle."""


def run(context: Context) -> Outcome:
    trials = context.size(100, short=20)

    def measure(server: Server) -> Result:
        timings: dict[str, list[float]] = {"ask": [], "steps": []}
        with closing(RestanteServer(server, "bench_ask", context.subfolder(server, "ask"))) as app:
            for _ in range(CONNECTIONS):
                for name, seconds in _run_trials(app, trials):
                    timings[name].append(seconds)
        return {
            f"{name}_p{p}_ms": round(1000 * percentile(seconds, p / 100), 2)
            for name, seconds in timings.items()
            for p in (50, 99)
        }

    return context.run_on_each_server(measure, check)


def check(result: Result) -> Iterator[Target]:
    ask, steps = result["ask_p50_ms"], result["steps_p50_ms"]
    name = f"{result['kind']}: ask vs publish + claim + ack"
    yield Target(name, ask / steps, MAX_RATIO, detail=f"{ask} ms vs {steps} ms")


def _run_trials(app: RestanteServer, count: int) -> Iterator[tuple[str, float]]:
    """Alternate between the two sides, and yield each one's name and seconds."""
    connected, offline = app.create_agents(2)
    payloads = generate_payloads(9)
    with (
        _start_worker(app.port, connected),
        closing(HTTPClient(app.port, connected)) as asker,
        closing(HTTPClient(app.port, offline)) as client,
    ):

        def run_steps(payload: bytes) -> None:
            client.publish([payload])
            (event,) = client.claim(1)
            client.ack([event])

        for number in range(-WARMUP_TRIALS, count):
            for name, work in (("ask", asker.ask), ("steps", run_steps)):
                time.sleep(PAUSE_SECONDS)
                start = time.monotonic()
                work(next(payloads))
                if number >= 0:
                    yield name, time.monotonic() - start


@contextmanager
def _start_worker(port: int, agent: Agent) -> Iterator[None]:
    """Run a worker that long-polls for events and acknowledges them, in a forked process."""
    tie_to_parent = die_with_parent()

    def main() -> None:
        tie_to_parent()
        client = HTTPClient(port, agent)
        while True:
            if events := client.wait_and_claim():
                client.ack(events)

    process = multiprocessing.get_context("fork").Process(target=main)
    process.start()
    try:
        yield
    finally:
        process.kill()
        process.join()
