"""Compare the publish and claim + ack rates of 16 clients on Restante and on other queues."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from itertools import product

from bench import report
from bench.harness.comparison import Comparison, summarize
from bench.harness.load import PHASES, Trial, run_trial
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.servers import RestanteServer
from bench.peers import start_peers
from bench.peers.base import REFERENCE, Peer
from bench.peers.restante_http import SIGNED, TITLES, RestantePeer, SignedRestantePeer

DEFAULT_PEERS = "pgqueuer"
MIN_SHARE = {
    ("mariadb", "consume"): {1: 1.0, 10: 0.85, 100: 0.6},
    ("mysql", "consume"): {1: 0.8, 10: 0.6, 100: 0.4},
    ("mariadb", "publish"): {1: 0.55, 10: 0.6, 100: 0.6},
    ("mysql", "publish"): {1: 0.55, 10: 0.45, 100: 0.45},
}
"""The share of PGQueuer's rate that Restante must reach, by database, phase and batch size."""
MIN_SIGNED_SHARE = 0.7

Trials = Mapping[tuple[str, int], Sequence[Trial]]
"""The trials of all rounds, by (system, batch size)."""


def run(context: Context) -> Outcome:
    args, trials = context.args, defaultdict(list)
    with ExitStack() as stack:
        peers: list[Peer] = []
        for server in context.servers:
            app = RestanteServer(server, "bench_throughput", context.subfolder(server, "web"))
            stack.enter_context(closing(app))
            peers += [RestantePeer(server, app), SignedRestantePeer(server, app)]
        others, skipped = start_peers(context.peer_names(DEFAULT_PEERS), context.folder, stack)
        comparison = Comparison([*peers, *others], skipped, context.wait_for_idle_cpu)
        for number, batch in product(range(args.rounds), context.batches):
            measure = partial(_run_trial, batch=batch, seconds=args.seconds)
            for peer, trial in comparison.run_round(number, measure, batch):
                trials[peer.title, batch].append(trial)
    results = {**comparison.describe(), "rows": list(build_rows(trials))}
    print("\n", report.format_throughput(results), sep="\n")
    failures = Target("throughput: failed trials and missing peers", len(comparison.failures), 0)
    return Outcome(results, [*check(results["rows"]), failures])


def _run_trial(peer: Peer, batch: int, seconds: float) -> Trial:
    trial = run_trial(
        peer.prepare(),
        batch=batch,
        seconds=seconds,
        server_pids=peer.server_pids(),
        before_consume=peer.before_consume,
    )
    if trial.duplicates:
        raise RuntimeError(f"{trial.duplicates} events were delivered twice.")
    return trial


def build_rows(trials: Trials) -> Iterator[Result]:
    """Yield the medians for each system, batch size and phase."""
    for (system, batch), phase in product(trials, PHASES):
        own, reference = trials[system, batch], trials.get((REFERENCE, batch), ())
        summary = summarize(*([getattr(t, phase) for t in each] for each in (own, reference)))
        ran_empty = sum(trial.ran_empty for trial in own) if phase == "consume" else 0
        yield {"system": system, "phase": phase, "batch": batch, **summary, "ran_empty": ran_empty}


def check(rows: Sequence[Result]) -> Iterator[Target]:
    """Yield a target for each comparison whose two sides were measured."""
    by_key = {(row["system"], row["phase"], row["batch"]): row for row in rows}
    for (kind, phase), bounds in MIN_SHARE.items():
        for batch, bound in bounds.items():
            row = by_key.get((TITLES[kind], phase, batch))
            if row and row["share"] is not None:
                name = f"{kind}: {PHASES[phase]} at batch {batch} vs {REFERENCE}"
                yield Target(name, row["share"], bound, at_least=True)
    for kind, title in TITLES.items():
        signed, unsigned = (by_key.get((each, "consume", 1)) for each in (title + SIGNED, title))
        if signed and unsigned:
            name = f"{kind}: signed claim + ack with a claim_id vs unsigned"
            yield Target(name, signed["rate"] / unsigned["rate"], MIN_SIGNED_SHARE, at_least=True)
