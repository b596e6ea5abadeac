"""Measure the time to wake a callback, and the cost of idle callbacks and of hanging endpoints."""

from __future__ import annotations

import mmap
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import cycle, islice
from statistics import median
from urllib.parse import urlsplit

from bench import report
from bench.harness.clients import Agent, HTTPClient, generate_payloads
from bench.harness.latency import measure_latency
from bench.harness.scenario import Context, Outcome, Result
from bench.harness.servers import RestanteServer
from bench.harness.system import CPUMeter
from bench.harness.workers import HandlerLog, start_process, wait_until
from bench.peers.base import Peer
from bench.peers.restante_callback import CallbackPeer, create_receiver
from bench.peers.restante_http import RestantePeer
from restante_agent.callbacks.responses import Response
from tests.support.tls_endpoint import Respond, TLSEndpoint

IDLE_CALLBACKS, CHECKED_CALLBACKS = 500, 25
HOSTS = 50
"""Callbacks use this many addresses, because the server limits the challenges for each host."""
HANGING_BACKLOG = 20
HANGING_TIMEOUT_SECONDS = 600
"""No hanging request times out during the measurement."""
SETTLE_SECONDS = 5.0


def run_wake(context: Context) -> Outcome:
    return _measure_each_database(context, _measure_wake)


def run_idle(context: Context) -> Outcome:
    return _measure_each_database(context, _measure_idle)


def run_hanging(context: Context) -> Outcome:
    return _measure_each_database(context, _measure_hanging)


def _measure_each_database(
    context: Context, measure: Callable[[Context, CallbackPeer], Result]
) -> Outcome:
    results, endpoint = [], TLSEndpoint(context.folder, extra_hosts=HOSTS)
    for backend in context.backends:
        with closing(RestanteServer(backend, context.folder, settings=endpoint.settings)) as app:
            results.append({"kind": backend.kind, **measure(context, CallbackPeer(app, endpoint))})
    print(report.format_callbacks(results))
    return Outcome(results, [])


def _measure_wake(context: Context, peer: CallbackPeer) -> Result:
    times = _time_wakes(context, {"callback": peer, "worker": RestantePeer(peer.app)})
    return {f"{name}_wake_ms": median(own) for name, own in times.items()}


def _measure_idle(context: Context, peer: CallbackPeer) -> Result:
    """Measure CPU time. Raises RuntimeError unless a sample of the callbacks still works."""
    log, without = HandlerLog(CHECKED_CALLBACKS), _measure_cores(context, peer)
    with _start_callbacks(peer, IDLE_CALLBACKS, create_receiver(log.record).respond) as agents:
        cores = _measure_cores(context, peer)
        _publish_to_each(peer.app, agents[:: IDLE_CALLBACKS // CHECKED_CALLBACKS], 1)
        wait_until(lambda: log.has_first(CHECKED_CALLBACKS), "the idle callbacks to get an event")
    return {"callbacks": IDLE_CALLBACKS, "empty_cpu_cores": without, "idle_cpu_cores": cores}


def _measure_hanging(context: Context, peer: CallbackPeer) -> Result:
    """Time a healthy callback. Raises RuntimeError unless every other endpoint holds a request."""
    receiver = create_receiver(lambda _payload: None)
    should_hang, is_hanging = mmap.mmap(-1, 1), mmap.mmap(-1, HOSTS)

    def respond(method: str, url: str, headers: dict[str, str], body: bytes) -> Response:
        if should_hang[0]:
            is_hanging[peer.endpoint.extra_hosts.index(str(urlsplit(url).hostname))] = 1
            threading.Event().wait()
        return receiver.respond(method, url, headers, body)

    with _start_callbacks(peer, HOSTS, respond, timeout_seconds=HANGING_TIMEOUT_SECONDS) as agents:
        should_hang[0] = 1
        _publish_to_each(peer.app, agents, HANGING_BACKLOG)
        wait_until(lambda: all(is_hanging[:]), "every hanging endpoint to get a request")
        times = _time_wakes(context, {"callback": peer})["callback"]
    return {"hanging": HOSTS, "hanging_median_ms": median(times), "hanging_max_ms": max(times)}


@contextmanager
def _start_callbacks(
    peer: CallbackPeer, count: int, respond: Respond, **options: int
) -> Iterator[list[Agent]]:
    """Serve the endpoint's extra hosts, and yield agents that each have an approved callback."""
    endpoint, is_listening = peer.endpoint, mmap.mmap(-1, 1)

    def serve() -> None:
        for host in endpoint.extra_hosts:
            endpoint.start_server(host, endpoint.port, respond)
        is_listening[0] = 1
        signal.pause()

    with start_process(serve, peer.app.folder / "endpoints.log"):
        wait_until(lambda: is_listening[0], "the endpoints to listen")
        agents = peer.app.create_agents(count)
        start, hosts = time.monotonic(), cycle(endpoint.extra_hosts)
        # Approve last, because active callbacks may slow down the other registrations.
        peer.approve(*[peer.register(agent, next(hosts), **options) for agent in agents])
        print(f"{peer.title}: set up {count} callbacks in {time.monotonic() - start:.0f} s")
        yield agents


def _publish_to_each(app: RestanteServer, agents: list[Agent], count: int) -> None:
    payloads = generate_payloads(0)
    for agent in agents:
        with closing(HTTPClient(app.port, agent)) as client:
            client.publish(list(islice(payloads, count)))


def _time_wakes(context: Context, peers: Mapping[str, Peer]) -> dict[str, list[float]]:
    """Return the milliseconds from publish to handler, for events that find each peer idle."""
    queues = {name: peer.prepare_worker() for name, peer in peers.items()}
    count = context.size(15, short=7)
    bursts = measure_latency(context, queues, count=count, size=1, jitter_seconds=1)
    return {name: [round(1000 * burst[0], 2) for burst in own] for name, own in bursts.items()}


def _measure_cores(context: Context, peer: Peer) -> float:
    """Return the share of a core that the server and its database use."""
    time.sleep(SETTLE_SECONDS)
    seconds: float = context.size(30, short=10)
    meter = CPUMeter(peer.server_pids())
    time.sleep(seconds)
    return round(sum(meter.read().values()) / seconds, 5)
