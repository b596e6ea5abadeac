"""Measure how soon the idle replicas of one agent start their events, and what replicas cost."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import islice

from bench.harness.clients import Agent, HTTPClient, generate_payloads
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.servers import RestanteServer
from bench.harness.system import CPUMeter
from bench.harness.workers import HandlerLog, start_process, wait_until
from bench.harness.workload import Workload
from bench.peers.base import Handler
from bench.peers.restante_http import TITLES, RestantePeer
from bench.peers.restante_javascript import JavaScriptPeer

FEW, MANY = 8, 50
EVENTS_PER_SECOND = 10
LONG_SECONDS = 600.0
MAX_START_SECONDS, MAX_CPU_RATIO = 5, 2

RunReplica = Callable[[Agent, str, Workload, Handler], None]


def run(context: Context) -> Outcome:
    results, targets = [], []
    for backend in context.backends:
        with closing(RestanteServer(backend, context.folder)) as app:
            clients: dict[str, RunReplica] = {
                "Python": RestantePeer(app).run_workload,
                "JavaScript": JavaScriptPeer(app).run_workload,
                "long polls": partial(_run_long_polls, app.port),
            }
            for name, run_replica in clients.items():
                row = _measure(context, app, run_replica)
                results.append({"kind": backend.kind, "client": name, **row})
                checked = _check(f"{TITLES[backend.kind]}, {name}", row)
                print(*checked, sep="\n")
                targets += checked
    return Outcome(results, targets)


def _check(title: str, row: Result) -> list[Target]:
    few, many = row["few_cpu_cores"], row["many_cpu_cores"]
    return [
        Target(f"{title}: seconds to start {MANY} events", row["start_seconds"], MAX_START_SECONDS),
        Target(
            f"{title}: CPU time, {MANY} replicas / {FEW}",
            many / few,
            MAX_CPU_RATIO,
            detail=f"{many} and {few} cores",
        ),
    ]


def _measure(context: Context, app: RestanteServer, run_replica: RunReplica) -> Result:
    """Send short events to a few replicas. Send them to many, and then a long event to each."""
    count = EVENTS_PER_SECOND * context.size(30, short=10)
    workload = Workload(1, [0.0] * count + [LONG_SECONDS] * MANY)
    payloads = list(islice(generate_payloads(0), count + MANY))
    with _start_replicas(app, run_replica, workload, FEW) as (client, log):
        few = _measure_cores(context, app, client, log, payloads[:count])
    with _start_replicas(app, run_replica, workload, MANY) as (client, log):
        many = _measure_cores(context, app, client, log, payloads[:count])
        time.sleep(context.size(120, short=10))
        published_at = time.monotonic()
        client.publish(payloads[count:])
        wait_until(lambda: log.has_first(len(payloads)), "every replica to start an event")
        log.check_exactly_once()
    seconds = round(max(log.called_at) - published_at, 2)
    return {"few_cpu_cores": few, "many_cpu_cores": many, "start_seconds": seconds}


@contextmanager
def _start_replicas(
    app: RestanteServer, run_replica: RunReplica, workload: Workload, count: int
) -> Iterator[tuple[HTTPClient, HandlerLog]]:
    """Run replicas of a new agent, each in its own process, and yield a publisher for them."""
    (agent,), log = app.create_agents(1), HandlerLog(len(workload.durations))
    work = partial(run_replica, agent, app.served.url, workload, log.record)
    with ExitStack() as stack:
        for number in range(count):
            log_file = app.folder / f"replica-{number}.log"
            stack.enter_context(start_process(work, log_file, grace_seconds=0))
        time.sleep(count / 4)  # The measurement must not include the start of the processes.
        yield stack.enter_context(closing(HTTPClient(app.port, agent))), log


def _measure_cores(
    context: Context, app: RestanteServer, client: HTTPClient, log: HandlerLog, bodies: list[bytes]
) -> float:
    """Publish at a steady rate, and return the share of a core that the server and database use."""
    context.wait_for_idle_cpu()
    meter, start = CPUMeter(app.server_pids()), time.monotonic()
    for number, body in enumerate(bodies, 1):
        client.publish([body])
        time.sleep(max(0.0, start + number / EVENTS_PER_SECOND - time.monotonic()))
    wait_until(lambda: log.has_first(len(bodies)), "the replicas to handle the events")
    return round(sum(meter.read().values()) * EVENTS_PER_SECOND / len(bodies), 3)


def _run_long_polls(
    port: int, agent: Agent, _url: str, workload: Workload, handle: Handler
) -> None:
    client, body = HTTPClient(port, agent), {"limit": 1, "wait_seconds": 30}
    while True:
        for event in client.post("/api/v1/agents/me/inbox/claim", body, agent.token)["events"]:
            workload.run_handler(handle, event["payload"])
            client.ack([event])
