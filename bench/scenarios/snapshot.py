"""Measure how an open snapshot, such as that of a backup, slows down MySQL and MariaDB."""

from __future__ import annotations

import time
from collections import defaultdict
from contextlib import closing
from itertools import islice
from statistics import median

from bench import report
from bench.harness.clients import HTTPClient, complete_events, generate_payloads
from bench.harness.scenario import Context, Outcome, Result
from bench.harness.servers import RestanteServer
from tests.support.databases.servers import DatabaseServer

BATCH = 10
SAMPLES = 60
WARMUP_EVENTS = 1_000


def run(context: Context) -> Outcome:
    results = [_measure(context, each) for each in context.backends if each.kind != "sqlite"]
    print(report.format_snapshot(results))
    return Outcome(results, [])


def _measure(context: Context, server: DatabaseServer) -> Result:
    events = context.size(20_000, short=1_000)
    with (
        closing(RestanteServer(server, context.folder)) as app,
        closing(HTTPClient(app.port, *app.create_agents(1))) as client,
        server.connect() as backup,
    ):
        complete_events(client, WARMUP_EVENTS)
        context.wait_for_idle_cpu()
        before = _time_requests(client)
        backup.query("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        backup.query("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        complete_events(client, events)
        context.wait_for_idle_cpu()
        ratios = {name: seconds / before[name] for name, seconds in _time_requests(client).items()}
    return {"kind": server.kind, "events": events, **ratios}


def _time_requests(client: HTTPClient) -> dict[str, float]:
    """Return the median seconds to publish, to claim and to acknowledge one batch."""
    bodies, seconds = list(islice(generate_payloads(0), BATCH)), defaultdict(list)
    for _ in range(SAMPLES):
        start = time.perf_counter()
        client.publish(bodies)
        published_at = time.perf_counter()
        claimed = client.claim_exactly(BATCH)
        claimed_at = time.perf_counter()
        client.ack(claimed)
        seconds["ack"].append(time.perf_counter() - claimed_at)
        seconds["claim"].append(claimed_at - published_at)
        seconds["publish"].append(published_at - start)
    return {name: median(values) for name, values in seconds.items()}
