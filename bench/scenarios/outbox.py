"""Compare one outbox relay with a client that publishes the same events in batches over HTTP.

Both send events with idempotency keys to one inbox. The outbox is a second database on the same
server, and is filled before the clock starts.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from functools import partial
from itertools import islice
from pathlib import Path
from statistics import median

import orjson
from sqlalchemy import create_engine, text

from bench.baselines.sql import PROJECT
from bench.harness.clients import Agent, HTTPConnection, generate_payloads
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.servers import RestanteServer
from bench.harness.tables import INBOX
from restante.storage.ids import Prefix, encode_id
from testkit.processes import Process
from testkit.servers import Server

RESTANTE_AGENT = Path(sys.executable).with_name("restante-agent")
MIN_RATIO = 0.5
BATCHES = (100, 1000)
"""The relay is compared with the faster of these. The second is the largest that the API allows."""
WARMUP_EVENTS = 1000
POLL_SECONDS = 0.02

Events = Sequence[tuple[str, bytes]]
"""Pairs of an idempotency key and a publication's JSON."""


def run(context: Context) -> Outcome:
    count, rounds = context.size(20_000, short=5_000), context.args.rounds
    return context.run_on_each_server(
        lambda server: measure(server, context.subfolder(server, "outbox"), count, rounds), check
    )


def check(result: Result) -> Iterator[Target]:
    name = f"{result['kind']}: one outbox relay vs direct batch publishing"
    direct = max(result[f"batch_{size}_rate"] for size in BATCHES)
    yield Target(name, result["relay_rate"] / direct, MIN_RATIO, at_least=True)


def measure(server: Server, folder: Path, count: int, rounds: int) -> Result:
    """Alternate between the ways to publish, and return their median events per second."""
    ways = {f"batch_{size}_rate": partial(_publish_directly, size) for size in BATCHES}
    ways["relay_rate"] = partial(_relay, server)
    rates: dict[str, list[float]] = {key: [] for key in ways}
    with closing(RestanteServer(server, "bench_outbox", folder)) as restante:
        for _ in range(rounds):
            for key, send in ways.items():
                (agent,) = restante.create_agents(1)
                rates[key].append(send(restante, agent, _build_events(agent, count)))
                if (stored := _count_events(restante, agent)) != WARMUP_EVENTS + count:
                    raise RuntimeError(f"Stored {stored} of {WARMUP_EVENTS + count} events.")
    return {"events": count} | {key: round(median(values)) for key, values in rates.items()}


def _build_events(agent: Agent, count: int) -> Events:
    fields = {"recipients": [agent.id], "project": PROJECT, "type": "bench"}
    return [
        (f"{agent.id}-{number}", orjson.dumps(fields | {"payload": orjson.Fragment(payload)}))
        for number, payload in enumerate(islice(generate_payloads(0), WARMUP_EVENTS + count))
    ]


def _publish_directly(size: int, restante: RestanteServer, agent: Agent, events: Events) -> float:
    """Send prepared request bodies on one connection, and return the events per second."""
    items = [b'{"idempotency_key":"%s",%s' % (key.encode(), body[1:]) for key, body in events]
    bodies = [
        b'{"events":[%s]}' % b",".join(items[start : start + size])
        for start in range(0, len(items), size)
    ]
    headers = {
        "Authorization": f"Bearer {agent.producer_token}",
        "Content-Type": "application/json",
    }
    finished = []
    with closing(HTTPConnection(restante.port)) as connection:
        for body in bodies:
            connection.fetch("POST", "/api/v1/events", body, headers)
            finished.append(time.perf_counter())
    return (len(events) - WARMUP_EVENTS) / (finished[-1] - finished[WARMUP_EVENTS // size - 1])


def _relay(server: Server, restante: RestanteServer, agent: Agent, events: Events) -> float:
    """Drain a full outbox with `restante-agent outbox relay`, and return the events per second."""
    url = server.create_database("bench_application")
    env = os.environ | {
        "RESTANTE_URL": restante.served.url,
        "RESTANTE_CLIENT_ID": encode_id(Prefix.SERVICE, restante.producer.id),
        "RESTANTE_CLIENT_SECRET": restante.producer.client_secret,
    }

    def start(*words: str) -> Process:
        command = [RESTANTE_AGENT, "outbox", *words, "--database-url", url]
        return Process(command, log=restante.folder / "relay.log", env=env)

    def wait_for_events(relay: Process, count: int) -> tuple[int, float]:
        while True:
            was_running = relay.is_running()
            if (stored := _count_events(restante, agent)) >= count:
                return stored, time.perf_counter()
            if not was_running:
                raise RuntimeError(f"The relay exited early:\n{relay.tail()}")
            time.sleep(POLL_SECONDS)

    if (init := start("init")).popen.wait():
        raise RuntimeError(f"Cannot create the outbox:\n{init.tail()}")
    _fill_outbox(url, events)
    with ExitStack() as stack:
        relay = start("relay", "--until-empty")
        stack.callback(relay.stop)
        first, began = wait_for_events(relay, WARMUP_EVENTS)
        last, ended = wait_for_events(relay, len(events))
    return (last - first) / (ended - began)


def _fill_outbox(url: str, events: Events) -> None:
    engine = create_engine(url)
    with engine.begin() as connection:
        connection.exec_driver_sql(
            "INSERT INTO restante_outbox (idempotency_key, publication) VALUES (%s, %s)",
            [(key, body.decode()) for key, body in events],
        )
    engine.dispose()


def _count_events(restante: RestanteServer, agent: Agent) -> int:
    query = text(f"SELECT head FROM {INBOX} WHERE recipient_id = :agent")
    with restante.database.engine.connect() as connection:
        return connection.execute(query, {"agent": agent.raw_id}).scalar_one()
