"""Compare the publish and claim + ack rates of 16 clients on Restante and on other queues."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import product

from bench import report
from bench.harness.comparison import Comparison, summarize
from bench.harness.load import PHASES, Trial, run_trial
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.peers import start_systems
from bench.peers.base import Peer

Trials = Mapping[tuple[str, int], Sequence[Trial]]
"""The trials of all rounds, by (system, batch size)."""


def run(context: Context) -> Outcome:
    args, trials = context.args, defaultdict(list)
    with ExitStack() as stack:
        comparison = Comparison(*start_systems(context, stack), context.wait_for_idle_cpu)
        for number, batch in product(range(args.rounds), map(int, args.batches)):
            measure = partial(_run_trial, batch=batch, seconds=args.seconds)
            for peer, trial in comparison.run_round(number, measure):
                trials[peer.title, batch].append(trial)
    results = {**comparison.describe(), "rows": list(build_rows(trials))}
    print("\n", report.format_throughput(results), sep="\n")
    failures = Target("throughput: failed trials and missing peers", len(comparison.failures), 0)
    return Outcome(results, [failures])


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
        own = trials[system, batch]
        summary = summarize([getattr(trial, phase) for trial in own])
        ran_empty = sum(trial.ran_empty for trial in own) if phase == "consume" else 0
        yield {"system": system, "phase": phase, "batch": batch, **summary, "ran_empty": ran_empty}
