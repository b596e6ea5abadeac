"""Measure the time and memory for many of the largest GitHub pushes, beside an active tenant."""

from __future__ import annotations

import hmac
import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from threading import Barrier

from bench.baselines.sql import PROJECT
from bench.harness import clients
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.servers import RestanteServer
from bench.harness.system import peak_rss_kib, rss_kib
from bench.scenarios.noisy_neighbor import probe
from restante.sources.body import MAX_BODY_BYTES
from testkit.servers import Server
from testkit.serving import RestanteCommand

PUSHES = 20
MAX_ADDED_MIB = 100
GITHUB_TIMEOUT_SECONDS = 10


def run(context: Context) -> Outcome:
    def measure(server: Server) -> Result:
        folder = context.subfolder(server, "large_pushes")
        with closing(RestanteServer(server, "bench_large_pushes", folder, workers=1)) as app:
            return _measure(app)

    return context.run_on_each_server(measure, check)


def check(result: Result) -> Iterator[Target]:
    subject = f"{result['kind']}: {PUSHES} pushes of 25 MiB"
    yield Target(f"{subject}, events", result["events"], PUSHES, at_least=True)
    yield Target(f"{subject}, MiB added to the worker", result["added_mib"], MAX_ADDED_MIB)
    yield Target(f"{subject}, seconds for the slowest", result["seconds"], GITHUB_TIMEOUT_SECONDS)
    yield Target(f"{subject}, errors of the active tenant", result["tenant"]["errors"], 0)


def _measure(app: RestanteServer) -> Result:
    def push(number: int) -> float:
        start = b'{"after":"%040x","commits":[{"modified":[' % number
        end = b'"README.md"]}]}'.ljust(MAX_BODY_BYTES - len(start) - len(files))
        mac = hmac.new(source["secret"].encode(), start, "sha256")
        mac.update(files)
        mac.update(end)
        headers = {"X-GitHub-Event": "push", "X-Hub-Signature-256": f"sha256={mac.hexdigest()}"}
        headers["Content-Length"] = str(MAX_BODY_BYTES)
        together.wait()
        started_at = time.monotonic()
        with closing(HTTPConnection("127.0.0.1", app.port, timeout=60)) as connection:
            connection.request("POST", f"/in/{source['source_id']}", (start, files), headers)
            together.wait()  # No request ends before all are almost complete.
            connection.send(end)
            connection.getresponse().read()
        return time.monotonic() - started_at

    (agent, active), (worker,) = app.create_agents(2), app.worker_pids()
    source = RestanteCommand(app.url).json(
        *("source", "create", "--tenant", "bench", "--name", "github", "--scheme", "github"),
        *("--project", PROJECT, "--recipient", agent.id),
    )
    path = b'"src/components/checkout/payment_form.tsx",'
    files, together = path * (MAX_BODY_BYTES // len(path) - 10), Barrier(PUSHES, timeout=60)
    before = rss_kib(worker)
    with ThreadPoolExecutor(PUSHES) as pool:
        pushes = [pool.submit(push, number) for number in range(PUSHES)]
        tenant = probe(app.port, [active], lambda: all(each.done() for each in pushes))
    seconds = max(each.result() for each in pushes)
    added_mib = (peak_rss_kib(worker) - before) / 1024
    with closing(clients.HTTPConnection(app.port)) as connection:
        inbox = connection.fetch("GET", "/api/v1/agents/me/inbox?limit=100", None, agent.headers)
    return {
        "events": len(json.loads(inbox)["events"]),
        "added_mib": added_mib,
        "seconds": seconds,
        "tenant": tenant,
    }
