"""Run the throughput workload on Restante and on other durable queues, and print Markdown tables."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from itertools import product
from statistics import median
from typing import NamedTuple

from bench.harness.clients import EngineClient, build_producer
from bench.harness.load import CLIENTS, PHASES, ClientFactory, Trial, run_trial
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.servers import database_settings
from bench.harness.system import MachineLoad
from bench.peers import start_peers
from bench.peers.base import Peer
from bench.scenarios.throughput import Testbed
from restante.accounts.projects import load_projects
from restante.context import EngineContext
from restante.inbox.leasing.claim import InFlightEstimator
from restante.inbox.publishing.recipients import RecipientCache
from restante.storage.engine import make_engine
from restante.storage.transaction import Database

MUST_BEAT = (
    ("http", "procrastinate", tuple(PHASES), (1, 10, 100)),
    ("http", "celery", tuple(PHASES), (1, 10, 100)),
    ("http", "pgqueuer", tuple(PHASES), (1,)),
    ("engine", "pgqueuer", ("consume",), (1, 10, 100)),
)
"""Where Restante must be faster: (interface, peer, phases, batch sizes)."""

Samples = dict[tuple[str, str, int], list[float]]
"""One value per round, by (peer, phase, batch size)."""


class Row(NamedTuple):
    """One trial of one peer. If the trial failed, `trial` is None and `error` says why."""

    peer: str
    batch: int
    round: int
    trial: Trial | None
    load: dict[str, float]
    error: str = ""

    def to_dict(self) -> Result:
        labels = {"peer": self.peer, "batch": self.batch, "round": self.round}
        trial = self.trial.to_dict() if self.trial else {"cell": None}
        return {**labels, "load": self.load, "fault": self.error, **trial}


class RestantePeer(Peer):
    """Restante as a peer, through one interface: "raw" SQL, the "engine" in process, or "http"."""

    def __init__(self, testbed: Testbed, interface: str) -> None:
        self._testbed = testbed
        self._side = "restante" if interface == "http" else interface
        self.name = f"{interface}-{testbed.server.kind}"
        settings = database_settings(testbed.server)
        self.durable = settings["innodb_flush_log_at_trx_commit"] == "1" and (
            settings["log_bin"] == "OFF" or settings["sync_binlog"] == "1"
        )
        self.settings = " ".join(f"{name}={value}" for name, value in settings.items())

    def prepare(self) -> ClientFactory:
        if self._side != "engine":
            return self._testbed.prepare(self._side)
        app = self._testbed.app
        agents = app.create_agents(CLIENTS)
        projects = app.database.run(lambda session: load_projects(session, app.tenant_id))
        producer = build_producer(app.tenant_id, app.producer.id, projects)
        app.database.engine.dispose()  # Forked clients must not inherit open connections.

        def open_client(index: int) -> EngineClient:
            context = EngineContext(in_flight=InFlightEstimator(), recipients=RecipientCache())
            database = Database(make_engine(app.url, slots=1), context=context)
            return EngineClient(database, producer, agents[index].raw_id)

        return open_client

    def server_pids(self) -> list[int]:
        return self._testbed.server_pids("raw" if self._side == "engine" else self._side)


def run(context: Context) -> Outcome:
    args, rows = context.args, []
    with ExitStack() as stack:
        peers: list[Peer] = []
        for server in context.servers:
            testbed = Testbed(server, context.subfolder(server, "web"), stack, flask=False)
            peers += [RestantePeer(testbed, interface) for interface in ("raw", "engine", "http")]
        others, skipped = start_peers(
            [n for n in args.peers.split(",") if n], context.folder, stack
        )
        peers += others
        wait = context.wait_for_idle_cpu
        for row in measure(peers, context.batches, args.rounds, args.seconds, wait):
            rows.append(row)
            print("." if row.trial else f"\n{row.peer}: {row.error}", end="", flush=True)
    print("\n", *format_report(rows, peers, skipped), sep="\n")
    results = {
        "peers": {peer.name: {"durable": peer.durable, "said": peer.settings} for peer in peers},
        "left_out": skipped,
        "rows": [row.to_dict() for row in rows],
    }
    return Outcome(results, list(check(rows)))


def measure(
    peers: Sequence[Peer],
    batches: Sequence[int],
    rounds: int,
    seconds: float,
    before_trial: Callable[[], None] = lambda: None,
) -> Iterator[Row]:
    """Run a trial for each peer and supported batch size, reversing the order every round."""
    for number, batch in product(range(rounds), batches):
        eligible = [peer for peer in peers if batch <= peer.max_publish_batch]
        for peer in reversed(eligible) if number % 2 else eligible:
            before_trial()
            load, trial, message = MachineLoad(), None, ""
            try:
                trial = run_trial(
                    peer.prepare(),
                    batch=batch,
                    seconds=seconds,
                    server_pids=peer.server_pids(),
                    before_consume=peer.before_consume,
                )
            except Exception as error:  # noqa: BLE001 - one failing peer must not end the run
                message = str(error).strip() or type(error).__name__
            yield Row(peer.name, batch, number, trial, load.to_dict(), message)


def check(rows: Sequence[Row]) -> Iterator[Target]:
    """Compare Restante with each peer, at the nearest batch size that the peer supports."""
    rates = {key: median(values) for key, values in collect(rows, "rate").items()}
    for interface, peer, phases, batches in MUST_BEAT:
        for (name, phase, batch), rate in rates.items():
            if name.startswith(f"{interface}-") and phase in phases and batch in batches:
                keys = [key for key in rates if key[:2] == (peer, phase) and key[2] <= batch]
                if keys and rate and (peer_rate := rates[max(keys)]):
                    label = f"{name}: {PHASES[phase]} at batch {batch} vs {peer}"
                    yield Target(label, rate / peer_rate, 1.0, at_least=True)


def collect(rows: Sequence[Row], metric: str) -> Samples:
    """Group a metric of `Phase` ("rate" or "cpu_us") over the successful trials."""
    samples: Samples = defaultdict(list)
    for row, phase in product(rows, PHASES):
        if row.trial:
            samples[row.peer, phase, row.batch].append(getattr(getattr(row.trial, phase), metric))
    return samples


def format_report(
    rows: Sequence[Row], peers: Sequence[Peer], skipped: Mapping[str, str]
) -> Iterator[str]:
    columns = list(product(PHASES, sorted({row.batch for row in rows})))

    def table(metric: str, format_cell: Callable[[list[float]], str]) -> Iterator[str]:
        samples = collect(rows, metric)
        yield f"| | {' | '.join(f'{PHASES[phase]} b{batch}' for phase, batch in columns)} |"
        yield f"|---|{'--:|' * len(columns)}"
        for peer in peers:
            cells = [samples.get((peer.name, *column)) for column in columns]
            text = " | ".join(format_cell(cell) if cell else "-" for cell in cells)
            yield f"| {peer.name}{'' if peer.durable else ' (not durable)'} | {text} |"
        yield ""

    yield "Events per second: median of the rounds (minimum - maximum).\n"
    yield from table("rate", lambda v: f"{median(v):,.0f} ({min(v):,.0f} - {max(v):,.0f})")
    yield from (f"- {note}" for note in _notes(rows, peers, skipped))
    yield "\nCPU microseconds per event, clients and servers together: median of the rounds.\n"
    yield from table("cpu_us", lambda values: f"{median(values):,.0f}")
    yield "Settings, as reported by each server:\n"
    yield from (f"- {peer.name}: {peer.settings}" for peer in peers)


def _notes(rows: Sequence[Row], peers: Sequence[Peer], skipped: Mapping[str, str]) -> Iterator[str]:
    """Explain every missing or misleading number in the table."""
    largest_batch = max(row.batch for row in rows)
    for peer in peers:
        if peer.max_publish_batch < largest_batch:
            yield f"{peer.name}: the maximum batch size is {peer.max_publish_batch}"
        elif peer.max_claim_batch < largest_batch:
            yield f"{peer.name}: a claim returns at most {peer.max_claim_batch}"
        if peer.caveat:
            yield f"{peer.name}: {peer.caveat}"
    for name, reason in skipped.items():
        yield f"{name}: skipped: {reason}"
    for row in rows:
        label = f"{row.peer} b{row.batch}, round {row.round + 1}"
        if row.error:
            yield f"{label}: failed: {row.error.splitlines()[-1]}"
        elif row.trial and row.trial.dry:
            yield f"{label}: a queue became empty, so the phase ended early"
    duplicates = sum(row.trial.twice for row in rows if row.trial)
    yield f"duplicate deliveries: {duplicates}; failed trials: {sum(bool(r.error) for r in rows)}"
