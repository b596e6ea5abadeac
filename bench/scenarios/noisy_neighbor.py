"""Measure a tenant's latency while another tenant or strangers flood the server."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from http.client import HTTPException
from itertools import chain, cycle, islice
from typing import Any

from bench import report
from bench.harness.clients import Agent, HTTPClient, HTTPConnection, generate_payloads
from bench.harness.databases import Backend
from bench.harness.noise import Noise, RawRequest, Statuses
from bench.harness.scenario import Context, Outcome, Result, Target, percentile
from bench.harness.servers import RestanteServer
from bench.harness.system import peak_rss_kib
from bench.scenarios.noisy_tenant import ORDINARY_KINDS, STRANGER_KINDS, NoisyTenant
from tests.support.processes import raise_open_file_limit

MAX_MEDIAN_RATIO = 5.0
MAX_PEAK_RSS_MIB = 512
CONNECTIONS = 64
HELD_POLLS = 300
"""The long polls that the noisy tenant holds in addition to its 64 busy connections."""
CYCLE_SECONDS = 0.05
"""The quiet tenant publishes, claims and acknowledges one event in this time."""
WARMUP_SECONDS = 3.0


def run(context: Context) -> Outcome:
    results = [{"kind": each.kind, **_measure(context, each)} for each in context.backends]
    print(report.format_noisy_neighbor(results))
    return Outcome(results, [target for result in results for target in check(result)])


def check(result: Result) -> Iterator[Target]:
    kind = result["kind"]
    for name, flood in result["floods"].items():
        yield Target(f"{kind}: errors in the {name} flood", flood["errors"], 0)
        if name in ("ordinary", "anonymous", *ORDINARY_KINDS, *STRANGER_KINDS):
            yield Target(
                f"{kind}: median in the {name} flood vs quiet",
                flood["p50_ms"] / result["quiet"]["p50_ms"],
                MAX_MEDIAN_RATIO,
                detail=f"{flood['p50_ms']:.1f} vs {result['quiet']['p50_ms']:.1f} ms",
            )
    yield Target(
        f"{kind}: peak memory of a worker with a noisy tenant, MiB",
        result["peak_rss_mib"],
        MAX_PEAK_RSS_MIB,
    )


def check_flood(statuses: Statuses) -> None:
    """Raise RuntimeError if a flood did not reach the code that it is meant to load."""
    if not _count_served(statuses.values()):
        raise RuntimeError("The server answered no request of the flood.")
    for kind, counts in statuses.items():
        wrong = {"404", "405"} if kind in STRANGER_KINDS else {"401", "403", "404", "405"}
        if kind in ORDINARY_KINDS:
            wrong |= {"400", "422"}
        if wrong & counts.keys():
            raise RuntimeError(f"The server rejected the flood's {kind} requests: {dict(counts)}")


def _measure(context: Context, backend: Backend) -> Result:
    seconds = context.size(10, short=3)
    raise_open_file_limit(2 * (CONNECTIONS + HELD_POLLS))
    with closing(RestanteServer(backend, context.folder)) as app:
        agents = app.create_agents(4)
        tenant = NoisyTenant(app)
        floods = _build_floods(tenant, context.args.noise)
        _render_documentation(app.port)
        _probe(app.port, agents, _stop_after(WARMUP_SECONDS))
        quiet = _probe(app.port, agents, _stop_after(seconds / 2))
        results = {}
        for name, scripts in floods.items():
            with closing(Noise(app.port, scripts)) as noise:
                # The start of the flood counts too, because a real one comes without a warning.
                results[name] = _probe(app.port, agents, _stop_after(seconds))
                statuses = noise.take_statuses()
            check_flood(statuses)
            results[name]["noise_per_second"] = _count_served(statuses.values()) / seconds
            results[name]["noise_statuses"] = {k: dict(v) for k, v in sorted(statuses.items())}
        peak_kib = max(map(peak_rss_kib, app.worker_pids()))
    return {"quiet": quiet, "floods": results, "peak_rss_mib": round(peak_kib / 1024)}


def _render_documentation(port: int) -> None:
    """Make the workers build their search index, which takes seconds but happens only once."""
    for _ in range(30):
        with closing(HTTPConnection(port)) as connection:
            connection.fetch("GET", "/docs/search?q=event", None, {})


def _build_floods(tenant: NoisyTenant, names: str | None) -> dict[str, list[list[RawRequest]]]:
    """Return the scripts of the three floods, or of one flood for each of the named kinds."""
    kinds = tenant.build_requests()
    costly = [kind for kind in kinds if kind not in ORDINARY_KINDS + STRANGER_KINDS]
    mixes: dict[str, Sequence[str]] = {
        "ordinary": ORDINARY_KINDS,
        "anonymous": STRANGER_KINDS,
        "costly": costly,
    }
    chosen = names.split(",") if names else list(mixes)
    mixes |= {kind: [kind] for kind in kinds}
    if unknown := set(chosen) - set(mixes):
        raise SystemExit(f"--noise has no {', '.join(unknown)}. Choose from: {', '.join(mixes)}.")
    return {name: _build_scripts(tenant, kinds, mixes[name]) for name in chosen}


def _build_scripts(
    tenant: NoisyTenant, kinds: dict[str, list[RawRequest]], chosen: Sequence[str]
) -> list[list[RawRequest]]:
    """Give each connection one kind of request, so that a slow kind does not hold up the others."""
    requests = chain.from_iterable(zip(*(kinds[name] for name in chosen), strict=True))
    scripts = [[request] for request in islice(cycle(requests), CONNECTIONS)]
    return scripts + [[tenant.build_poll()]] * (HELD_POLLS if "wake_polls" in chosen else 0)


def _count_served(statuses: Iterable[Counter[str]]) -> int:
    """Count the responses other than refusals and lost connections."""
    total = sum(statuses, Counter())
    return total.total() - total["429"] - total["503"] - total["none"]


def _stop_after(seconds: float) -> Callable[[], bool]:
    end = time.monotonic() + seconds
    return lambda: time.monotonic() >= end


def _probe(port: int, agents: Sequence[Agent], is_done: Callable[[], bool]) -> Result:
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

    for client in cycle(clients):
        if is_done():
            break
        start = time.monotonic()
        try:
            timed(client.publish, [next(payloads)])
            timed(client.ack, timed(client.claim_exactly, 1))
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
