"""Measure how fast the outbox relay publishes a backlog, and how fast one callback receives one."""

from __future__ import annotations

import time
from contextlib import closing
from functools import partial
from itertools import islice

import orjson
from sqlalchemy import NullPool, create_engine

from bench import report
from bench.harness.clients import PROJECT, generate_payloads
from bench.harness.comparison import summarize
from bench.harness.databases import Backend
from bench.harness.load import Phase, run_in_process
from bench.harness.scenario import Context, Outcome, Result
from bench.harness.servers import RestanteServer
from bench.harness.system import CPUMeter
from bench.peers.restante_callback import CallbackPeer
from bench.scenarios.worker import run_trial
from restante_agent import Client
from restante_agent.outbox import enqueue
from restante_agent.outbox.database import Database
from restante_agent.outbox.relay import Relay
from tests.support.tls_endpoint import TLSEndpoint


def run(context: Context) -> Outcome:
    results = [_measure(context, backend) for backend in context.backends]
    print(report.format_outbox_and_callback(results))
    return Outcome(results, [])


def _measure(context: Context, backend: Backend) -> Result:
    rows, events = context.size(10_000, short=2_000), context.size(500, short=200)
    rounds, endpoint = range(context.args.rounds), TLSEndpoint(context.folder)
    with closing(RestanteServer(backend, context.folder, settings=endpoint.settings)) as app:
        callback = [run_trial(context, CallbackPeer(app, endpoint), events) for _ in rounds]
        url = backend.create_database("application")
        outbox = [run_in_process(partial(_time_outbox, context, app, url, rows)) for _ in rounds]
    return {"kind": backend.kind, "outbox": summarize(outbox), "callback": summarize(callback)}


def _time_outbox(context: Context, app: RestanteServer, url: str, rows: int) -> Phase:
    """Fill an outbox, and let one relay empty it. Raises RuntimeError unless every row arrives once."""
    (agent,) = app.create_agents(1)
    credentials = (app.served.url, app.producer.public_id, app.producer.client_secret)
    with Database(url) as outbox, Client(*credentials, state_dir=app.folder / "relay") as client:
        outbox.create_tables()
        with create_engine(url, poolclass=NullPool).begin() as connection:
            for body in islice(generate_payloads(0), rows):
                enqueue(
                    connection.connection.dbapi_connection,
                    agent.id,
                    orjson.loads(body),
                    project=PROJECT,
                )
        relay = Relay(client, outbox, poll_seconds=0.1, retention_seconds=3_600)
        context.wait_for_idle_cpu()
        servers, own_cpu, start = CPUMeter(app.server_pids()), time.process_time(), time.monotonic()
        relay.run(until_empty=True)
        seconds = time.monotonic() - start
        cpu_seconds = {"client": time.process_time() - own_cpu, **servers.read()}
    if (published := app.count_unacked(agent)) != rows:
        raise RuntimeError(f"The relay published {published} events for {rows} rows.")
    return Phase(rows, seconds, p99_ms=None, cpu_seconds=cpu_seconds)
