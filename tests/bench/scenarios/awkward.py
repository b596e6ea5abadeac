"""Measure for how long a request keeps the event loop, in a tenant full of awkward values.

Each measurement runs in its own process, with gevent and the garbage collector set up as in a web
worker. It records the CPU time between two greenlet switches.
"""

from __future__ import annotations

import json
import subprocess
import sys
from itertools import pairwise
from time import thread_time

import gevent
import greenlet

from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.seed import without_fsync
from restante_server.serving.worker import tune_garbage_collector
from testkit.serving import RestanteCommand
from tests.blueprints.support.awkward_tenant import SHAPES, AwkwardTenant, read_response
from tests.blueprints.support.world import open_world

MAX_HOLD_SECONDS = 0.25
MIXED = "mixed"


def run(context: Context) -> Outcome:
    by_kind = {"sqlite": _run_process(f"sqlite:///{context.folder}/awkward.db", MIXED)}
    for server in context.servers:
        with without_fsync(server):
            by_kind[server.kind] = [
                request
                for number, shape in enumerate(context.size([MIXED, *SHAPES], short=[MIXED]))
                for request in _run_process(
                    server.create_database(f"bench_awkward_{number}"), shape
                )
            ]
    results, targets = [], []
    for kind, requests in by_kind.items():
        longest = sorted(requests, key=lambda request: -request["hold_seconds"])[:5]
        costliest = max(requests, key=lambda request: request["cpu_seconds"])
        for request in (*longest, costliest):
            print(f"  {kind} {request}")
        results.append({"kind": kind, "longest": longest, "costliest": costliest})
        name, worst = f"{kind}: longest hold of the event loop, CPU seconds", longest[0]
        targets.append(Target(name, worst["hold_seconds"], MAX_HOLD_SECONDS, detail=worst["name"]))
    return Outcome(results, targets)


def _run_process(url: str, shape: str) -> list[Result]:
    RestanteCommand(url).upgrade()
    command = [sys.executable, "-m", "gevent.monkey", "--module", __name__, url, shape]
    output = subprocess.check_output(command, text=True)
    return [json.loads(line) for line in output.splitlines()]


def _measure(url: str, shape: str) -> None:
    """Print one line of JSON for each request."""
    with open_world(url, {}) as world:
        tune_garbage_collector()
        tenant = AwkwardTenant(world, [SHAPES[name] for name in SHAPES if shape in (name, MIXED)])
        switches, measure_cpu = [], greenlet.gettrace()
        greenlet.settrace(lambda *event: switches.append(thread_time()) or measure_cpu(*event))
        for name, request in tenant.iter_requests():
            gevent.sleep(0.001)
            switches[:] = [thread_time()]
            status, _, size = read_response(request)
            switches.append(thread_time())
            result = {
                "name": f"{name} ({shape})",
                "status": status,
                "bytes": size,
                "cpu_seconds": round(switches[-1] - switches[0], 3),
                "hold_seconds": round(max(end - start for start, end in pairwise(switches)), 3),
            }
            print(json.dumps(result))


if __name__ == "__main__":
    _measure(*sys.argv[1:])
