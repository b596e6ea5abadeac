"""Check that three failing webhook receivers do not delay deliveries to 197 healthy ones."""

from __future__ import annotations

import math
import random
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import trustme
from sqlalchemy import delete

from bench.harness.scenario import Context, Outcome, Result, Target, percentile
from restante.egress.policy import Policy, parse_allowlist
from restante.storage.engine import make_engine
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.webhooks import callback_challenge
from restante.storage.transaction import Database
from restante.webhooks.callbacks import Callback, CallbackTransition
from testkit.factories import AgentInbox, make_tenant
from testkit.ports import free_port
from testkit.processes import Process
from testkit.servers import Server
from testkit.serving import RESTANTE, ROOT, RestanteCommand, environment
from testkit.waiting import wait_until
from tests.restante.webhooks.fakes import VERBS, Hooks

MAX_SLOWDOWN = 1.5
HEALTHY = 197
TENANTS = 10
EVENTS_PER_SECOND = 10.0
ROUNDS = 6


def run(context: Context) -> Outcome:
    seconds = context.size(120, short=48) / ROUNDS
    return context.run_on_each_server(
        lambda server: measure(server, context.subfolder(server, "webhooks"), seconds), check
    )


def check(result: Result) -> Iterator[Target]:
    name = f"{result['kind']}: delivery p99 with 3 failing receivers vs none"
    yield Target(name, result["ratio"], MAX_SLOWDOWN)


def measure(server: Server, folder: Path, seconds: float) -> Result:
    """Alternate between periods of `seconds` with the failing callbacks suspended and active."""
    url, log = server.create_database("bench_webhooks"), folder / "deliveries.log"
    baseline, degraded = [], []
    with ExitStack() as stack:
        port, closed_port = _start_receiver(folder, log, stack), free_port()
        settings = {
            "RESTANTE_EGRESS_ALLOW": f"localhost:{port},localhost:{closed_port}",
            "RESTANTE_EGRESS_CA_FILE": str(folder / "ca.pem"),
        }
        RestanteCommand(url, settings=settings).upgrade()
        engine = make_engine(url, slots=2)
        stack.callback(engine.dispose)
        policy = Policy(allowlist=parse_allowlist(settings["RESTANTE_EGRESS_ALLOW"]))
        hooks = Hooks(Database(engine), policy=policy)  # Verifies callbacks without the network.
        paths = [f"{port}/{number}" for number in range(HEALTHY)]
        paths += [f"{port}/hang", f"{closed_port}/refuse", f"{port}/drip"]
        inboxes, callbacks = _register_callbacks(hooks, paths)
        healthy, failing = inboxes[:HEALTHY], inboxes[HEALTHY:]
        env = environment(url, settings)
        relay = Process([RESTANTE, "maintain"], log=folder / "relay.log", env=env, cwd=ROOT)
        stack.callback(relay.stop)
        _time_deliveries(log, healthy, [], 5.0)  # Warm up.
        for _ in range(ROUNDS):
            for callback in callbacks[HEALTHY:]:
                hooks.decide(callback, CallbackTransition.SUSPEND)
            baseline += _time_deliveries(log, healthy, [], seconds)
            for callback in callbacks[HEALTHY:]:
                hooks.decide(callback, CallbackTransition.RESUME)
            degraded += _time_deliveries(log, healthy, failing, seconds)
    return {
        "events": len(baseline) + len(degraded),
        "baseline_p50_ms": percentile(baseline, 0.5),
        "baseline_p99_ms": percentile(baseline, 0.99),
        "degraded_p50_ms": percentile(degraded, 0.5),
        "degraded_p99_ms": percentile(degraded, 0.99),
        "ratio": percentile(degraded, 0.99) / percentile(baseline, 0.99),
    }


def _start_receiver(folder: Path, log: Path, stack: ExitStack) -> int:
    """Start the HTTPS receiver, write its CA certificate to `ca.pem`, and return its port."""
    authority, certificate, port_file = trustme.CA(), folder / "receiver.pem", folder / "port"
    authority.cert_pem.write_to_path(str(folder / "ca.pem"))
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(str(certificate))
    command = [sys.executable, "-m", "bench.harness.webhook_receiver", certificate, port_file]
    stack.callback(Process(command, log=log, cwd=ROOT).kill)
    return int(wait_until(lambda: port_file.exists() and port_file.read_text(), "the receiver"))


def _register_callbacks(hooks: Hooks, paths: list[str]) -> tuple[list[AgentInbox], list[Callback]]:
    """Create one agent with an active callback for each "port/path"."""
    tenants = [make_tenant(hooks.database) for _ in range(TENANTS)]
    inboxes, callbacks = [], []
    for number, path in enumerate(paths):
        inboxes.append(tenants[number % TENANTS].agent(verbs=VERBS))
        callbacks.append(hooks.active(inboxes[-1], url=f"https://localhost:{path}"))
        # Reset the rate limit on challenges.
        hooks.database.run(lambda s: s.execute(delete(callback_challenge)))
    return inboxes, callbacks


def _time_deliveries(
    log: Path, healthy: list[AgentInbox], failing: list[AgentInbox], seconds: float
) -> list[float]:
    """Publish to random agents. Return the milliseconds from commit to each healthy delivery."""
    for inbox in failing:  # A random choice alone would rarely pick these.
        inbox.publish()
    committed: dict[str, int] = {}
    inboxes, start = healthy + failing, time.monotonic()
    for number in range(math.ceil(seconds * EVENTS_PER_SECOND)):
        time.sleep(max(0.0, start + number / EVENTS_PER_SECOND - time.monotonic()))
        inbox = random.choice(inboxes)
        event_id = encode_id(Prefix.EVENT, inbox.publish().event_id)
        if inbox in healthy:
            committed[event_id] = time.time_ns()
    wait_until(
        lambda: _read_deliveries(log).keys() >= committed.keys(), "deliveries", timeout_seconds=120
    )
    delivered = _read_deliveries(log)
    return [max(0, delivered[event_id] - at) / 1e6 for event_id, at in committed.items()]


def _read_deliveries(log: Path) -> dict[str, int]:
    """Return the time of each event's first delivery, in Unix nanoseconds."""
    lines = [line.split() for line in log.read_text().splitlines() if line.startswith("evt_")]
    return {event_id: int(at) for event_id, at in reversed(lines)}
