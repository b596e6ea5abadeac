"""Measure a tenant's latency while another tenant or strangers flood the server."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from itertools import chain, cycle, islice

from bench import report
from bench.harness.clients import HTTPClient, HTTPConnection
from bench.harness.databases import Backend
from bench.harness.noise import Noise, RawRequest, Statuses
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.servers import RestanteServer
from bench.harness.system import peak_rss_kib
from bench.scenarios.noisy_tenant import ORDINARY_KINDS, STRANGER_KINDS, NoisyTenant
from bench.scenarios.quiet_tenant import CLIENTS, probe
from tests.support.processes import raise_open_file_limit

MAX_MEDIAN_RATIO = 5.0
MAX_NEW_CONNECTION_RATIO = 2.0
MIN_REQUESTS = 200
"""The requests that a measurement needs on open connections, and again on new ones."""
MAX_PEAK_RSS_MIB = 512
CONNECTIONS = 64
HELD_POLLS = 300
"""The long polls that the noisy tenant holds in addition to its 64 busy connections."""
POLL_DELAY_SECONDS = 2.0
"""The long polls connect when the flood already keeps the server busy, so they fill its listen queue."""
WARMUP_SECONDS = 3.0


def run(context: Context) -> Outcome:
    results = [{"kind": each.kind, **_measure(context, each)} for each in context.backends]
    print(report.format_noisy_neighbor(results))
    return Outcome(results, [target for result in results for target in check(result)])


def check(result: Result) -> Iterator[Target]:
    kind = result["kind"]
    for name, flood in result["floods"].items():
        kept, new, where = flood["open"], flood["new"], f"in the {name} flood"
        errors, first_error = (
            kept["errors"] + new["errors"],
            kept["first_error"] or new["first_error"],
        )
        yield Target(f"{kind}: errors {where}", errors, 0, detail=first_error)
        requests = min(kept["requests"], new["requests"])
        if requests < MIN_REQUESTS:
            yield Target(f"{kind}: requests {where}", requests, MIN_REQUESTS, at_least=True)
        elif name in ("ordinary", "anonymous", *ORDINARY_KINDS, *STRANGER_KINDS):
            quiet_ms = result["quiet"]["open"]["p50_ms"]
            yield _compare(
                f"{kind}: median {where} vs quiet", kept["p50_ms"], quiet_ms, MAX_MEDIAN_RATIO
            )
        else:
            # A stall delays only one request of each client, so no percentile would show it.
            for label, key in (("median", "p50_ms"), ("slowest", "max_ms")):
                title = f"{kind}: {label} {where}, new vs open connections"
                yield _compare(title, new[key], kept[key], MAX_NEW_CONNECTION_RATIO)
    yield Target(
        f"{kind}: peak memory of a worker with a noisy tenant, MiB",
        result["peak_rss_mib"],
        MAX_PEAK_RSS_MIB,
    )


def _compare(name: str, measured_ms: float, reference_ms: float, bound: float) -> Target:
    detail = f"{measured_ms:.1f} vs {reference_ms:.1f} ms"
    return Target(name, measured_ms / reference_ms, bound, detail=detail)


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
    raise_open_file_limit(2 * (CONNECTIONS + HELD_POLLS))
    with closing(RestanteServer(backend, context.folder)) as app, ExitStack() as stack:
        agents = app.create_agents(CLIENTS)
        clients = [stack.enter_context(closing(HTTPClient(app.port, agent))) for agent in agents]
        measure = partial(probe, clients, seconds=context.size(10, short=3), requests=MIN_REQUESTS)
        tenant = NoisyTenant(app)
        floods = _build_floods(tenant, context.args.noise)
        _render_documentation(app.port)
        probe(clients, seconds=WARMUP_SECONDS, requests=1)
        quiet = measure()
        results = {}
        for name, scripts in floods.items():
            with closing(Noise(app.port, scripts)) as noise:
                # The start of the flood counts too, because a real one comes without a warning.
                results[name] = measure()
                statuses = noise.take_statuses()
            check_flood(statuses)
            seconds = results[name]["seconds"]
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
    poll = replace(tenant.build_poll(), delay_seconds=POLL_DELAY_SECONDS)
    return scripts + [[poll]] * (HELD_POLLS if "wake_polls" in chosen else 0)


def _count_served(statuses: Iterable[Counter[str]]) -> int:
    """Count the responses other than refusals and lost connections."""
    total = sum(statuses, Counter())
    return total.total() - total["429"] - total["503"] - total["none"]
