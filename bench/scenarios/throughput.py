"""Compare publish and claim + ack throughput: raw SQL, the same SQL behind Flask, and Restante."""

from __future__ import annotations

from collections import defaultdict
from contextlib import ExitStack, closing
from itertools import product
from pathlib import Path
from statistics import median

from bench.baselines import sql
from bench.harness.clients import Agent, HTTPClient, RawClient
from bench.harness.load import CLIENTS, PHASES, ClientFactory, Phase, run_trial
from bench.harness.scenario import Context, Outcome, Target
from bench.harness.servers import FlaskServer, RestanteServer
from bench.harness.system import MachineLoad
from restante.storage.ids import new_id
from tests.support.servers import Server

SIDES = ("raw", "flask", "restante")
MIN_RATIO = {"publish": {1: 0.45, 10: 0.55, 100: 0.8}, "consume": {1: 0.45, 10: 0.7, 100: 1.0}}
"""The fraction of the raw SQL rate that Restante must reach, by phase and batch size."""

Samples = dict[tuple[str, str, int, str], list[Phase]]
"""The measurements of all rounds, by (server kind, phase, batch size, side)."""


class Testbed:
    """The implementations under comparison ("sides"), on one database server."""

    def __init__(self, server: Server, folder: Path, stack: ExitStack, *, flask: bool) -> None:
        self.server = server
        self._raw_url = sql.create_tables(server.create_database("bench_raw"))
        sql.create_tenant(self._raw_url)
        if flask:
            self._flask = FlaskServer("flask_inbox", folder, {"BENCH_DATABASE_URL": self._raw_url})
            stack.callback(self._flask.close)
        self.app = stack.enter_context(closing(RestanteServer(server, "bench_restante", folder)))

    def prepare(self, side: str) -> ClientFactory:
        """Create an empty inbox for each client of a trial."""
        if side == "restante":
            agents = self.app.create_agents(CLIENTS)
            return lambda n: HTTPClient(self.app.port, agents[n])
        recipients = [new_id() for _ in range(CLIENTS)]
        sql.create_agents(self._raw_url, recipients)
        if side == "raw":
            return lambda n: RawClient(self._raw_url, recipients[n])
        return lambda n: HTTPClient(self._flask.port, Agent(recipients[n]))

    def server_pids(self, side: str) -> list[int]:
        """Return the database's process id, followed by those of the side's web workers."""
        if side == "raw":
            return [self.server.pid]
        return [self.server.pid, *(self._flask if side == "flask" else self.app).worker_pids()]


def run(context: Context) -> Outcome:
    results = []
    samples: Samples = defaultdict(list)
    with ExitStack() as stack:
        testbeds = [
            Testbed(server, context.subfolder(server, "web"), stack, flask=True)
            for server in context.servers
        ]
        for number in range(context.args.rounds):
            # Reverse the order in every other round, so that drift affects all sides equally.
            sides = SIDES[::-1] if number % 2 else SIDES
            for testbed, batch, side in product(testbeds, context.batches, sides):
                context.wait_for_idle_cpu()
                load = MachineLoad()
                trial = run_trial(
                    testbed.prepare(side),
                    batch=batch,
                    seconds=context.args.seconds,
                    server_pids=testbed.server_pids(side),
                )
                kind = testbed.server.kind
                labels = {"kind": kind, "side": side, "batch": batch, "round": number}
                results.append({**labels, "load": load.to_dict(), **trial.to_dict()})
                for phase in PHASES:
                    samples[kind, phase, batch, side].append(getattr(trial, phase))
                print(".", end="", flush=True)
    return Outcome(results, _report(samples))


def _report(samples: Samples) -> list[Target]:
    """Print the medians and their ratios to raw SQL, and return the targets."""
    rates = {key: median(p.rate for p in phases) for key, phases in samples.items()}
    costs = {key: median(p.cpu_us for p in phases) for key, phases in samples.items()}
    targets = []
    print(f"\n  {'':40}{'events/s':>10}{'vs raw':>9}{'CPU µs':>12}{'vs raw':>9}")
    for key in sorted(samples, key=lambda key: (*key[:3], SIDES.index(key[3]))):
        kind, phase, batch, side = key
        raw = (kind, phase, batch, "raw")
        ratio, efficiency = rates[key] / rates[raw], costs[raw] / costs[key]
        label = f"{kind} {PHASES[phase]} b{batch} {side}"
        print(f"  {label:<40}{rates[key]:>10,.0f}{ratio:>9.2f}", end="")
        print(f"{costs[key]:>12,.0f}{efficiency:>9.2f}")
        if side == "restante" and batch in MIN_RATIO[phase]:
            name = f"{kind}: {PHASES[phase]} at batch {batch} vs raw PyMySQL"
            targets.append(Target(name, ratio, MIN_RATIO[phase][batch], at_least=True))
    return targets
