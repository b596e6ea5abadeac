"""Measure the CPU time of saving a step, beside that of a renewal with progress."""

from __future__ import annotations

import secrets
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import islice
from statistics import median
from typing import Any

from bench.harness.clients import HTTPClient, generate_payloads
from bench.harness.databases import Backend
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.servers import RestanteServer
from bench.harness.system import CPUMeter
from restante.context import MAX_STEPS

RESULT_BYTES = 1_000
LEASE_SECONDS = 600
Fields = dict[str, Any]


def run(context: Context) -> Outcome:
    results, targets = [_measure(context, backend) for backend in context.backends], []
    for result in results:
        kind, first, last = result["kind"], result["first_step_ms"], result["last_step_ms"]
        progress = result["progress_ms"]
        print(f"{kind}: progress {progress:.2f} ms, first step {first:.2f} ms, last {last:.2f} ms")
        targets += [
            Target(f"steps on {kind}: first step / renewal with progress", first / progress, 1.3),
            Target(f"steps on {kind}: thousandth step / first step", last / first, 1.3),
        ]
    return Outcome(results, targets)


def _measure(context: Context, backend: Backend) -> Result:
    count, samples = context.size(200, short=20), defaultdict(list)
    with closing(RestanteServer(backend, context.folder)) as server:
        for _ in range(context.args.rounds):
            with closing(HTTPClient(server.port, *server.create_agents(1))) as client:
                for name, milliseconds in _run_round(context, server, client, count).items():
                    samples[name].append(milliseconds)
    return {"kind": backend.kind, **{name: median(values) for name, values in samples.items()}}


def _run_round(
    context: Context, server: RestanteServer, client: HTTPClient, count: int
) -> dict[str, float]:
    """Return the CPU time of the server and its database for each kind of request, in milliseconds."""
    client.publish(list(islice(generate_payloads(0), 3 * count)))
    claimed = client.claim_exactly(3 * count)
    reporting, starting, finishing = (claimed[start::3] for start in range(3))
    _renew_all(client, claimed, lambda: {"lease_seconds": LEASE_SECONDS})
    for _ in range(MAX_STEPS - 1):
        _renew_all(client, finishing, _build_step)
    _renew_all(client, claimed, lambda: {"lease_seconds": LEASE_SECONDS})
    milliseconds = {}
    for name, events, build in (
        ("progress_ms", reporting, _build_progress),
        ("first_step_ms", starting, _build_step),
        ("last_step_ms", finishing, _build_step),
    ):
        context.wait_for_idle_cpu()
        meter = CPUMeter(server.server_pids())
        for event in events:
            body = {"claim_generation": event["claim_generation"], **build()}
            client.post_as_agent(f"inbox/{event['event_id']}/renew", body)
        milliseconds[name] = sum(meter.read().values()) / count * 1000
    client.ack(claimed)
    return milliseconds


def _renew_all(client: HTTPClient, events: Sequence[Any], build: Callable[[], Fields]) -> None:
    renewals = [
        {"event_id": event["event_id"], "claim_generation": event["claim_generation"], **build()}
        for event in events
    ]
    results = client.post_as_agent("inbox/settle", {"renew": renewals})["results"]
    if problem := next((result["problem"] for result in results if "problem" in result), None):
        raise RuntimeError(f"A renewal failed: {problem}")


def _build_value() -> Fields:
    return {"text": secrets.token_hex(RESULT_BYTES // 2)}


def _build_progress() -> Fields:
    return {"lease_seconds": LEASE_SECONDS, "progress": _build_value()}


def _build_step() -> Fields:
    step = {"name": f"step-{secrets.token_hex(6)}", "result": _build_value()}
    return {"lease_seconds": LEASE_SECONDS, "step": step}
