"""Measure a tenant's latency while another tenant sends the costliest requests that it can."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from http.client import HTTPException
from itertools import chain, cycle, islice
from typing import Any

from bench.harness.clients import Agent, HTTPClient, generate_payloads
from bench.harness.noise import Noise, RawRequest
from bench.harness.scenario import Context, Outcome, Result, Target, percentile
from bench.harness.servers import RestanteServer
from bench.harness.system import CPUMeter, peak_rss_kib
from bench.scenarios.noisy_tenant import NoisyTenant
from testkit.processes import raise_open_file_limit
from testkit.servers import Server

MAX_P99_RATIO = 3.0
MAX_PEAK_RSS_MIB = 512
CONNECTIONS = 64
HELD_POLLS = 300
"""The long polls that the noisy tenant holds in addition to its 64 busy connections."""
CYCLE_SECONDS = 0.05
"""The quiet tenant publishes, claims and acknowledges one event in this time."""
WARMUP_SECONDS = 3.0
ALONE_SECONDS = 6.0


def run(context: Context) -> Outcome:
    return context.run_on_each_server(lambda server: _measure(context, server), check)


def check(result: Result) -> Iterator[Target]:
    kind = result["kind"]
    yield Target(
        f"{kind}: p99 beside a noisy tenant vs quiet",
        result["p99_ratio"],
        MAX_P99_RATIO,
        detail=f"{result['noisy']['p99_ms']:.1f} vs {result['quiet']['p99_ms']:.1f} ms",
    )
    yield Target(f"{kind}: errors beside a noisy tenant", result["noisy"]["errors"], 0)
    yield Target(
        f"{kind}: peak memory of a worker with a noisy tenant, MiB",
        result["peak_rss_mib"],
        MAX_PEAK_RSS_MIB,
    )


def _measure(context: Context, server: Server) -> Result:
    seconds = context.size(90, short=25)
    raise_open_file_limit(2 * (CONNECTIONS + HELD_POLLS))
    folder = context.subfolder(server, "noisy_neighbor")
    with closing(RestanteServer(server, "bench_noisy_neighbor", folder)) as app:
        agents = app.create_agents(4)
        tenant = NoisyTenant(app)
        scripts = _build_scripts(tenant, context.args.noise)
        _probe(app.port, agents, WARMUP_SECONDS)
        quiet = _probe(app.port, agents, 0.6 * seconds)
        with closing(Noise(app.port, scripts)) as noise:
            # The start of the flood counts too, because a real one comes without a warning.
            cpu = CPUMeter(app.server_pids())
            noisy = _probe(app.port, agents, seconds)
            cores = {name: round(used / seconds, 2) for name, used in cpu.read().items()}
            statuses = noise.take_statuses()
            time.sleep(WARMUP_SECONDS)  # After this time, the quiet tenant counts as idle.
            noise.take_statuses()
            time.sleep(ALONE_SECONDS)
            alone = noise.take_statuses()
        peak_kib = max(map(peak_rss_kib, app.worker_pids()))
    return {
        "quiet": quiet,
        "noisy": noisy,
        "p99_ratio": noisy["p99_ms"] / quiet["p99_ms"],
        "peak_rss_mib": round(peak_kib / 1024),
        "cores": cores,
        "noise_per_second": _count_served(statuses.values()) / seconds,
        "noise_per_second_alone": _count_served(alone.values()) / ALONE_SECONDS,
        "noise_statuses": {kind: dict(counts) for kind, counts in sorted(statuses.items())},
    }


def _build_scripts(tenant: NoisyTenant, names: str | None) -> list[list[RawRequest]]:
    """Give each connection one kind of request, so that a slow kind does not hold up the others."""
    kinds = tenant.build_requests()
    chosen = names.split(",") if names else list(kinds)
    if unknown := set(chosen) - set(kinds):
        raise SystemExit(f"--noise has no {', '.join(unknown)}. Choose from: {', '.join(kinds)}.")
    requests = chain.from_iterable(zip(*(kinds[name] for name in chosen), strict=True))
    scripts = [[request] for request in islice(cycle(requests), CONNECTIONS)]
    return scripts + [[tenant.build_poll()]] * (HELD_POLLS if "wake_polls" in chosen else 0)


def _count_served(statuses: Iterable[Counter[str]]) -> int:
    """Count the responses other than refusals and lost connections."""
    total = sum(statuses, Counter())
    return total.total() - total["429"] - total["503"] - total["none"]


def _probe(port: int, agents: Sequence[Agent], seconds: float) -> Result:
    """Publish, claim and ack at a steady rate, on several connections so as to reach each worker."""
    clients, payloads = [HTTPClient(port, agent) for agent in agents], generate_payloads(11)
    latencies: list[float] = []
    errors = 0

    def timed(request: Callable[..., Any], argument: Any) -> Any:
        start = time.perf_counter()
        try:
            return request(argument)
        finally:
            latencies.append(1_000 * (time.perf_counter() - start))

    end = time.monotonic() + seconds
    for client in cycle(clients):
        if (start := time.monotonic()) >= end:
            break
        try:
            timed(client.publish, [next(payloads)])
            timed(client.ack, timed(client.claim, 1))
        except (RuntimeError, OSError, HTTPException):
            errors += 1
            client.close()
        time.sleep(max(0, start + CYCLE_SECONDS - time.monotonic()))
    for client in clients:
        client.close()
    return {
        "requests": len(latencies),
        "errors": errors,
        "p50_ms": round(percentile(latencies, 0.5), 2),
        "p99_ms": round(percentile(latencies, 0.99), 2),
        "max_ms": round(max(latencies), 2),
    }
